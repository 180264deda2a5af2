"""What a word in a column of statuses says about its row."""

import re
from collections.abc import Collection
from typing import Final

from node.admin.interactions import events

_AGAINST: Final = re.compile(
    r"cancel.*|refund(s|ed)?|return(s|ed|ing)?|void(ed)?|fail(ed|ure)?|declined|rejected|denied|chargeback|fraud.*|expired|"
    r"abandoned|unavailable|trash(ed)?|deleted|reversed|e?storn.*|.*retoure?n?|erstattet|.*rück(send|liefer)ung|.*gutschrift|"
    r"(ge)?ann?ul[aeéloi].*|iptal|iade|zwrot.*|"
    r"rembours.*|reembols.*|devuelt.*|devol[vu].*|recusad.|rechazad.|отмен.*|возвра.*|.*(取消|キャンセル|返品|退款|退货|취소|반품).*"
)
_IN_ORDER: Final = frozenset(
    """paid pending processing processed complete completed fulfilled unfulfilled shipped unshipped shipping sent dispatched
    delivered delivery received picked packed ready transit hold invoiced approved authorized accepted confirmed created placed
    new open closed active success successful succeeded ok done finished settled
    captured awaiting payment shipment fulfillment""".split()  # noqa: SIM905
)
_FILLERS: Final = frozenset({"wc", "order", "status", "to", "on", "in", "for", "out", "up", "buyer", "customer", "partially"})
_NEGATIONS: Final = frozenset({"not", "no", "non", "none", "partially", "partial"})
"""After a partial refund, most of an order stands."""
_FEW_REGIONS: Final = 12
"""Up to this number, codes of two letters may be statuses as well as regions."""
_US_STATES: Final = frozenset(
    """al ak az ar ca co ct de dc fl ga hi id il in ia ks ky la me md ma mi mn ms mo mt ne nv nh nj nm ny nc nd oh ok or pa pr
    ri sc sd tn tx ut vt va wa wv wi wy alabama alaska arizona arkansas california colorado connecticut delaware
    districtofcolumbia florida georgia hawaii idaho illinois indiana iowa kansas kentucky louisiana maine maryland massachusetts
    michigan minnesota mississippi missouri montana nebraska nevada newhampshire newjersey newmexico newyork northcarolina
    northdakota ohio oklahoma oregon pennsylvania puertorico rhodeisland southcarolina southdakota tennessee texas utah vermont
    virginia washington westvirginia wisconsin wyoming""".split()  # noqa: SIM905 - a list would take a hundred lines
)


def _words(name: str) -> list[str]:
    return re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).replace("İ", "i").casefold())


def has_word_against(value: str) -> bool:
    return any(map(_AGAINST.fullmatch, _words(value))) or events.is_against(value)


def _is_negated(value: str) -> bool | None:
    """Return whether the word against a row is taken back, as in `not returned`. None: the negation may belong to another word,
    as in `Cancelled - No Payment`."""
    words = [word for word in _words(value) if word in _NEGATIONS or word not in _FILLERS]
    if _NEGATIONS.isdisjoint(words) or not any(map(_AGAINST.fullmatch, words)):
        return False
    return True if len(words) == 2 else None


def stands(status: str) -> bool | None:
    """Return whether the order with this status stands, or None if the status does not show that. One word such as `returned`
    is enough against it. For it, all words must be known: `Shipped - Lost in Transit` begins well, too."""
    words = _words(status)
    if has_word_against(status):
        return _is_negated(status)
    known = [word for word in words if word not in _FILLERS]
    if status == events.EMPTY or events.event_weight(status) == 1 or (known and _IN_ORDER.issuperset(known)):
        return True
    if re.fullmatch(r"[2-5]0\d", status):  # of HTTP
        return status < "400"
    return None


def is_objection(value: str) -> bool | None:
    """Return whether a value of a column such as `returned` or `refund_status` speaks against its row, or None if unclear."""
    if value == events.EMPTY or value.casefold() == "none":
        return False
    if (label := events.label_weight(value)) is not None:
        return label == 1
    if has_word_against(value):
        is_negated = _is_negated(value)
        return None if is_negated is None else not is_negated
    return None


def are_something_else(names: Collection[str], *, has_addresses: bool) -> bool:
    """Whether the values of a column such as `state` or `result` are regions or measurements. `has_addresses`: the table has a
    column such as `city`."""
    if all(events.key_of(name) in _US_STATES for name in names):
        return True
    may_be_regions = has_addresses or len(names) > _FEW_REGIONS
    return may_be_regions and all(stands(name) is None or len(name) == 2 for name in names)
