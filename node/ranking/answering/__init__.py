"""How queries are answered. Nothing here changes the replicated state.

Start with `ranker.py`. `sketch.py` lets it skip most of a large catalogue, and `fallback.py` has what an overloaded node answers
instead. `newcomers.py` fills the places that are reserved for new items. `rows.py` reads the model's tables page by page, for an
export.
"""
