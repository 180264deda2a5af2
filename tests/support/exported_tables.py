"""Small tables with the columns of real exports, and the rows that each of them means."""

import json
from dataclasses import dataclass
from random import Random
from typing import Any

_RANDOM = Random(1)
PAIRS = [(_RANDOM.randrange(1, 41), _RANDOM.randrange(1, 81)) for _ in range(300)]


@dataclass(frozen=True)
class Export:
    text: str
    rows: list[tuple[int, int, int]] | None
    """None: the reader must ask."""
    options: dict[str, Any]
    says: str
    """A part of a note, or of the question."""


def export(columns: dict[str, Any], *, used="+", says="", as_json=False, **options: Any) -> Export:
    """A column is a pattern with {u}, {i} and {n} for user, item and row, or a list of cells that repeats. `used` repeats, too:
    it has + for a row that is learned and - for one that is not. None stands for a question."""
    records = [
        {name: one.format(u=u, i=i, n=n) if isinstance(one, str) else one[n % len(one)] for name, one in columns.items()}
        for n, (u, i) in enumerate(PAIRS)
    ]
    if as_json:
        lines = [json.dumps({name: cell for name, cell in record.items() if cell != ""}) for record in records]
    else:
        lines = [",".join(columns), *(",".join(map(str, record.values())) for record in records)]
    rows = used and [(u, i, 1) for n, (u, i) in enumerate(PAIRS) if used[n % len(used)] == "+"]
    return Export("\n".join(lines) + "\n", rows, options, says)


def beside(name: str, cells: Any, **how: Any) -> Export:
    return export({"user_id": "{u}", "product_id": "{i}", name: cells}, **how)


APPS = ["web", "ios"]
EXPORTS = {
    "Snowplow": export(
        {"app_id": APPS, "user_id": "{u}", "event": ["page_view"], "page_urlpath": "/p/{i}"}, used=None, says="--item"
    ),
    "Snowplow with products": export({"app_id": APPS, "user_id": "{u}", "event": ["transaction"], "sku": "{i}"}),
    "Amplitude": export({"user_id": "{u}", "adid": "phone-{u}", "episode": "{i}"}, used=None, says="--item", as_json=True),
    "a client that is a program": export({"client_id": APPS, "reader_id": "{u}", "article_id": "{i}"}, used=None, says="--user"),
    "Mixpanel": export({"client_id": APPS, "distinct_id": "{u}", "product_id": "{i}"}),
    "Universal Analytics": export({"client_id": "{u}", "product_sku": "{i}"}),
    "GA4": export(
        {"event_name": ["view_item", "remove_from_cart"], "user_pseudo_id": "{u}", "item_id": "{i}"}, used="+-", as_json=True
    ),
    "prices as values": export({"user_id": "{u}", "item_id": "{i}", "value": [19.99, 4.5], "currency": ["EUR"]}, says="integers"),
    "Segment": export(
        {"type": ["track"], "event": ["Product Viewed", "Product Removed"], "userId": "{u}", "sku": "{i}"}, used="+-"
    ),
    "Shopify": export(
        {"Name": "#{n}", "Email": "{u}", "Financial Status": ["paid", "refunded"], "Lineitem sku": "{i}"}, used="+-"
    ),
    "Amazon 2014": export({"reviewerID": "{u}", "asin": "{i}", "helpful": [[0, 0]], "overall": [5.0]}, as_json=True),
    "Amazon 2018": export(
        {"overall": [5.0, 2.0], "vote": ["3", "", "1,024"], "verified": [True, False], "reviewerID": "{u}", "asin": "{i}"},
        used="+-", as_json=True, min_rating=4,
    ),
    "Amazon 2023": export(
        {"rating": [5.0], "title": ["Good"], "asin": "{i}", "parent_asin": "p{i}", "user_id": "{u}", "helpful_vote": [0, 2]},
        as_json=True,
    ),
    "Steam": export({"app_id": "{i}", "is_recommended": ["true", "false"], "user_id": "{u}"}, used="+-"),
    "Steam in an experiment": export({"user_id": "{u}", "app_id": "{i}", "variant_id": ["A", "B"]}),
    "Yelp's tips": export({"user_id": "{u}", "business_id": "{i}", "likes": [0, 0, 1]}, as_json=True),
    "Yelp's reviews": export({"review_id": "r{n}", "user_id": "{u}", "business_id": "{i}", "stars": [4], "useful": [0, 1]}),
    "Last.fm": export({"userID": "{u}", "artistID": "{i}", "weight": [13, 5]}),
    "RetailRocket": export({"timestamp": "{n}", "visitorid": "{u}", "event": ["view", "addtocart"], "itemid": "{i}"}),
    "Goodreads": export({"user_id": "{u}", "book_id": "{i}", "is_read": [1, 0], "rating": [4, 0]}, used="+-"),
    "MovieLens with genres": export(
        {"userId": "{u}", "movieId": "{i}", "rating": [4], "Action": [item % 2 for _, item in PAIRS]}
    ),
    "RecBole": export({"user_id:token": "{u}", "item_id:token": "{i}", "label:float": [1.0, 0.0]}, used="+-"),
    "Criteo": export({"uid": "{u}", "product_id": "{i}", "click": [0, 1], "likes": [3, 0, 0]}, used="-+"),
    "clicks on ads": export({"user_id": "{u}", "ad_id": "{i}", "clicked": [0, 0, 1]}, used="--+"),
    "Sephora": beside("is_recommended", [1.0, "", 0.0], used=None, says="--ignore"),
    "Olist": beside("order_status", ["delivered", "invoiced", "canceled", "approved"], used="++-+"),
    "reviews of shops": export({"user_id": "{u}", "product_id": "{i}", "rating": [5], "purchases": [0, 9]}),
    "apps": beside("app_id", APPS),
    "variants": beside("variant_id", ["A", "B"]),
    "campaigns": beside("ad_id", ["", "", "spring", "sale"]),
    "accounts": beside("account_id", list(range(7))),
    "contents": beside("content_id", list(range(7))),
    "videos": beside("video_id", list(range(9))),
    "fares": beside("fare", ["single", "return"], used=None, says="--keep fare"),
    "concerts": beside("event", ["Summer Fest", "Jazz Night"], used=None, says="--keep event"),
    "pages": beside("came_from", ["search", "cart", "wishlist"]),
    "reactions": beside("reaction", ["like", "", "dislike"], used=None, says="--ignore reaction=dislike"),
    "payments": beside("delivery_status", ["delivered", "failed"], used="+-"),
    "successes": beside("success", ["true", "false"], used=None, says="--ignore success=false"),
    "votes of others": beside("votes", [0, 0, 7]),
    "totals of items": beside("purchases", [item % 3 for _, item in PAIRS]),
    "no types": beside("event_type", [""]),
    "coordinates": beside("y", [0, 340, 12]),
    "own votes": beside("vote", [1, -1], used="+-"),
    "own likes": beside("likes", ["true", "false"], used="+-"),
    "own clicks": beside("clicks", [0, 1, 7], used="-++"),
    "states": beside("status", ["delivered", "cancelled"], used="+-"),
    "a doubtful label that is meant": beside("likes", [0, 1], used="-+", weights={"0": 0}),
    "doubtful types that are meant": beside("action", ["zip", "zap"], used="+-", weights={"zip": 1, "zap": 0}),
}  # fmt: skip
