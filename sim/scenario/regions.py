"""The regions in which domains and clients can stand, and the round trips between them.

The round trips between ten regions of Amazon Web Services are the medians that cloudping.co published in July 2025,
rounded to 0.1 ms. They were taken from the copy in github.com/commonwarexyz/monorepo (examples/estimator/src/p50.json, commit
a9f5875d43).
"""

from typing import Final

SOURCE: Final = "medians of cloudping.co (July 2025)"
_ROWS: Final = {
    "us-west-1":      (  2.8,  63.9, 174.8, 129.9, 153.3, 172.9, 232.0, 108.3, 133.5, 139.1),
    "us-east-1":      ( 64.2,   5.5, 115.3,  69.6,  93.2, 112.8, 192.5, 149.7, 179.8, 199.8),
    "sa-east-1":      (175.3, 115.4,   3.3, 178.6, 205.0, 223.3, 301.8, 258.9, 289.7, 312.4),
    "eu-west-1":      (130.1,  69.7, 178.2,   3.2,  27.5,  40.9, 125.9, 202.3, 232.6, 255.7),
    "eu-central-1":   (153.0,  92.7, 204.0,  27.0,   4.0,  22.9, 129.3, 227.0, 230.8, 251.3),
    "eu-north-1":     (172.5, 112.2, 223.0,  39.7,  23.0,   3.3, 148.9, 246.7, 250.1, 271.2),
    "ap-south-1":     (231.6, 189.7, 301.0, 125.4, 129.0, 148.4,   3.2, 133.3, 134.5, 154.7),
    "ap-northeast-1": (108.7, 149.5, 258.3, 202.5, 227.6, 247.2, 134.3,   2.8,  36.3, 106.9),
    "ap-northeast-2": (133.9, 179.5, 289.4, 233.2, 231.6, 250.4, 135.2,  36.4,   4.0, 145.2),
    "ap-southeast-2": (139.2, 199.7, 312.1, 255.6, 251.6, 271.6, 154.9, 105.8, 146.1,   4.1),
}  # fmt: skip
"""The columns have the same order as the rows."""
ROUND_TRIPS_MS: Final = {sender: dict(zip(_ROWS, row, strict=True)) for sender, row in _ROWS.items()}
"""Region that measured -> other region -> milliseconds there and back."""
