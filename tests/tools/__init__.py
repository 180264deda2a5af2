"""Tools that test and measure only this project. `python -m tests.tools` runs them, and README.md explains them."""
