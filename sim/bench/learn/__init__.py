"""The benchmark of how many interactions a second a cluster learns and makes durable. Start with `measure.py`."""
