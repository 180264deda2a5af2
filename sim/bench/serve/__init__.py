"""The benchmark of the main job: rank requests over HTTP while the model learns. Start with `measure.py`."""
