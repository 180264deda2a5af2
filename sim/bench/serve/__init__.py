"""The benchmark of rank requests over HTTP while the model learns. Start with `measure.py`."""
