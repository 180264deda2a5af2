"""Finds out which columns of a table hold the user, the item and the other parts of an interaction."""

import re
from collections.abc import Sequence
from typing import Final

from node.admin.interactions.options import Chosen
from node.admin.tables.source import UnreadableTable, listed
from node.admin.tables.table import Table, Wanted, plain

NAMES: Final[dict[str, tuple[str, ...]]] = {
    "user": ("user", "userid", "username", "customer", "customerid", "visitorid", "uid", "reviewerid", "memberid", "accountid"),
    "item": (
        "item", "itemid", "movieid", "filmid", "trackid", "bookid", "productid", "product", "articleid", "isbn", "asin",
        "parentasin", "songid", "videoid", "businessid", "sku", "title", "movie", "film", "book", "song", "track", "trackname",
        "artistid", "artist", "artistname",
    ),
    "value": ("value", "count", "plays", "quantity"),
    "rating": ("rating", "bookrating", "overall", "stars", "starrating", "score"),
    "time": (
        "timestamp", "unixreviewtime", "time", "datetime", "date", "eventtime", "createdat", "ts", "reviewdate", "reviewtime",
        "ratedat",
    ),
    "title": ("title", "name", "itemname", "itemtitle", "producttitle", "movietitle", "booktitle"),
}  # fmt: skip
"""Role -> names by which its column is recognised, the best first. A rating is no value: a low one means dislike, not few
interactions. The cluster knows an import by its rows, so a new name here could make a file that was imported look like another.
Add new names to `_MORE_NAMES`."""
_MORE_NAMES: Final[dict[str, tuple[str, ...]]] = {
    "user": (
        "customeruniqueid", "buyerid", "shopperid", "email", "customeremail", "clientid", "distinctid", "userpseudoid",
        "anonymousid", "fullvisitorid", "cookieid", "deviceid", "buyerusername", "customernumber", "customerno", "kundennummer",
        "kundennr", "buyeremail", "billingemail", "emailbilling",
    ),
    "item": (
        "lineitemsku", "productsku", "itemsku", "skuid", "stockcode", "productcode", "itemcode", "variantid", "contentid",
        "goodsid", "listingid", "gameid", "appid", "adid", "lineitemname", "itemnumber", "itemno", "artikelnummer", "artikelnr",
    ),
    "value": ("lineitemquantity",),
    "rating": ("userrating", "myrating", "customerrating", "reviewrating", "reviewscore", "ratingvalue", "ratings", "myscore"),
    "time": (
        "eventtimestamp", "eventdatetime", "eventts", "eventdate", "occurredat", "ordertime", "orderdate", "orderedat",
        "purchasetime", "purchasedate", "purchasedat", "orderpurchasetimestamp", "invoicedate", "transactiondate", "clicktime",
        "clickedat", "viewedat", "playedat", "timems",
    ),
    "title": ("lineitemname", "productname"),
}  # fmt: skip
"""Role -> names that count if a table has none of `NAMES`, the best first."""
OF_SOFTWARE: Final = ("clientid", "deviceid", "appid", "adid", "variantid")
"""These name users or items in some tables. In others, they say which program, phone or experiment a row comes from."""
DOUBTFUL: Final = (*OF_SOFTWARE, "uid", "accountid", "email", "title")
"""Names of users or items that often mean something else."""
EVENTS: Final = (
    "eventtype", "event", "eventname", "action", "actiontype", "behavior", "behaviortype", "behaviour", "behaviourtype", "btag",
    "interactiontype", "activitytype", "feedbacktype", "reaction",
)  # fmt: skip
"""Names of columns of event types."""
CLEAR_EVENTS: Final = tuple(name for name in EVENTS if name.endswith(("type", "tag")))
"""The others may be a concert (`event`) or a genre (`action`)."""
STATES: Final = (
    "type", "kind", "status", "state", "orderstatus", "financialstatus", "paymentstatus", "transactiontype", "interaction",
    "activity", "feedback", "verb",
)  # fmt: skip
"""Names of columns that hold event types only if their words show it."""
_WORDS_FOR_STATUS: Final = "status|statut(?!e|ory)|statü|durumu|статус|状態|状況|状态|狀態|상태"
_OF_SOMEBODY: Final = "marital|member|subscri|employ|loyalty|account|customer|user|stock|inventory|verif|login|seller|product"
STATUS_OF_SOMEBODY: Final = f"({_OF_SOMEBODY}).*(status|state)"
"""The status of a customer or of a product says nothing about a row."""
_STATUS: Final = re.compile(rf"(?!{_OF_SOMEBODY}).*({_WORDS_FOR_STATUS}).*(?<!date)(?<!time)(?<!timestamp)(?<!edat)")
"""Names of columns of statuses, without those that say when a status changed."""
_PERHAPS_STATUS: Final = re.compile(
    rf"(?!(real)?estate|(ship(ping|to)?|bill(ing|to)?|.*address|geo|store)state|{_OF_SOMEBODY})"
    r".*(states?|stage|estado|stato|result|outcome)(code|id|name|label|text|desc|description|value)?|stateof.*"
)
"""Names that may also mean something else, such as a part of an address."""
SCOPES: Final = {
    "user": ("tenant", "tenantid", "shop", "shopid", "store", "storeid", "site", "siteid"),
    "item": (
        "tenant", "tenantid", "shop", "shopid", "shopname", "store", "storeid", "site", "siteid", "seller", "sellerid",
        "merchant", "merchantid", "vendor", "vendorid", "marketplace", "catalog", "catalogid", "itemtype",
    ),
}  # fmt: skip
"""Role -> names of columns within whose values the ids may be numbered."""
SEPARATE_SCOPES: Final = ("tenant", "tenantid", "itemtype")
"""Those of them whose values share no ids."""
ROLES: Final = (*NAMES, "event", "label")
NONE: Final = "none"
"""Given instead of a column, this says that no column has the role."""
LABEL: Final = "(is|has|was|did)?(label|clk|click|clicked)(flag|label|bool)?"
"""Names that leave no doubt that a column has labels."""
DEED: Final = (
    "(is|has|was|did)?(label|clk|click|clicked|purchase|purchased|buy|bought|conversion|converted|watched|viewed|read|booked|"
    "booking|relevant|relevance|interacted|engaged)(s|flag|label|bool)?"
)
"""Names of labels that may also count what the user did."""
OPINION: Final = (
    "(is|has|was|did)?(target|y|like|liked|recommended|votedup|positive|outcome|response|reward|feedback|vote|thumb|thumbsup)"
    "(s|flag|label|bool)?"
)
"""Names that are labels only with yes or no in them. A number may count the votes of other people."""
COUNTER: Final = "likes|votes|responses|rewards"
"""These count something even if they never get beyond 1."""
SUCCESS: Final = "(is|has|was)?(success|successful|completed|paid|delivered|confirmed)"
"""Names of columns in which a 0 may say that nothing happened. They are never taken as labels."""
OBJECTION: Final = (
    "(is|has|was)?(order|item)?(disliked?|hate|return(s|ed)?|refund(s|ed)?|cancel(l?ed|lation)?|skip(ped)?|removed|deleted|failed|"
    "void(ed)?|chargeback)(flag|at|on|date|time|amount|total|qty|quantity|reason|status|id)?|"
    "(qty|quantity|amount|total|date)(returned|refunded|cancell?ed)|is(bot|test|spam|fraud)"
)
"""Names of columns in which a 1, an amount or a date speaks against the row."""
ADDRESS: Final = ".*(city|zip|zipcode|postcode|postalcode)|cidade|cep|ciudad|municipio"
MONEY: Final = "(line|lineitem|order|unit|net|total)?(amount|price|total|revenue|sales)"
"""Names of columns in which a negative number is a refund."""
_OF_DEVICES: Final = frozenset({"visitorid", "clientid", "userpseudoid", "anonymousid", "fullvisitorid", "cookieid", "deviceid"})
_NO_IDS: Final = frozenset({
    "title", "movie", "film", "book", "song", "track", "trackname", "artistid", "artist", "artistname", "lineitemname",
})  # fmt: skip
"""These describe an item, and are no rivals of its id."""
_OF_TIMES: Final = re.compile(r".*(time|timestamp|date|edat)")
_ACTION: Final = (
    "(click|clk|view|visit|event|action|interaction|order|purchase|transaction|play|watch|listen|read|rate|rating|review)(e?d)?"
)
"""Words for what a row records."""
_OF_ACTION: Final = re.compile(rf"(?!.*\b(first|last))(.* )?{_ACTION}( .*|time.*|date.*|at)?")
"""Names of times that are about the row. `first_visit_date` may be about its user."""
_TIME_WORDS: Final = re.compile(
    r".*(time|timestamp|(?<!candi)date|edat)(m?s|utc)?|(.* )?(time|timestamp|date|datetime|ts|tstamp|dt|epoch)( .*)?|.* (at|on)"
)
"""Names that suggest a time, as `_words` writes them."""
_OTHER_TIME: Final = re.compile(
    r"dwell|duration|elapsed|spent|total|\b(watch|play|life) ?time|birth|born|\bdob\b|release|publi[sc]|premiere|launch|"
    r"sign ?up|regist|join|expir|ship|deliver|status|(user|customer|account|item|product|article|video) ?(creat|updat)"
)
"""Words for durations, and for days that do not say when a row happened."""
_DATE: Final = re.compile(r" *\d{1,4}([-/.年]|. )\w{1,3}([-/.月]|. )\d{1,4}(?![.\d])")
_CLOCK: Final = re.compile(r"\d\d?:\d\d(:\d\d([.,]\d+)?)?( ?[AaPp][Mm]|Z|[-+]\d\d:?\d\d)?")
_HOUR: Final = re.compile(r"[01]?\d|2[0-3]")
_OF_REVIEWS: Final = frozenset({"text", "review", "reviewtext", "reviewbody", "helpfulvote", "verifiedpurchase"})
"""Beside one of these columns, `title` is that of a review."""
_ASIN: Final = r"B[0-9A-Z]{9}|\d{9}[\dX]"
_REVIEWER: Final = r"A[0-9A-Z]{9,}"
_RATING: Final = r"(\d|10)([.,]\d+)?"
_TIME: Final = r"\d{9,}(\.\d*)?|\d{1,4}[-/.]\d\d?[-/.]\d.*"
_LAYOUTS: Final = (
    (("item", _ASIN), ("user", _REVIEWER), ("rating", _RATING), ("time", _TIME)),  # Amazon 2018
    (("user", ".+"), ("item", ".+"), ("rating", _RATING), ("time", _TIME)),  # MovieLens 100k, 1M and 10M; Amazon 2014
    (("user", "[0-9a-f]{40}"), ("", "[-0-9a-f]{36}|"), ("item", ".+"), ("value", r"\d+")),  # Last.fm 360K
    (("user", r"user_\d+"), ("time", _TIME), ("", ".*"), ("item", ".+"), ("", ".*"), ("", ".*")),  # Last.fm 1K, by artist
    (("user", ".+"), ("item", ".+")),
    (("user", r"\d+"), ("item", r"\d+"), ("", r"\d+"), ("event", "pv|buy|cart|fav"), ("time", _TIME)),  # Taobao
)
"""Tables without a header: the role of each column, and what its cells look like."""


def _words(name: str) -> str:
    """Return `click time` for `clickTime`, `Click-Time` and RecBole's `click_time:float`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])|[\W_]+", " ", name.removesuffix(":float"))
    return spaced.casefold().strip()


def _names(role: str) -> tuple[str, ...]:
    return NAMES[role] + _MORE_NAMES.get(role, ())


def wanted_names(chosen: Chosen) -> Wanted:
    """Return the names by which a header is known: one for the users, and one for the items."""
    wanted = []
    for role in ("user", "item"):
        given = [plain(name) for name in (chosen.get(role) or "").split("+") if name and not name.isdigit()]
        wanted.append(frozenset({*_names(role), *given}))
    return wanted


def named(table: Table, names: Sequence[str]) -> list[int]:
    """Return the positions of the columns with these names, in the order of the names. The last part of a path counts, too."""
    spellings = [(plain(name), plain(name.rpartition(".")[2])) for name in table.columns]
    return list(dict.fromkeys(place for name in names for place, both in enumerate(spellings) if name in both))


def matching(table: Table, pattern: str) -> list[int]:
    """Return the positions of the columns whose names, or the last parts of whose paths, match a regular expression."""
    return [place for place, name in enumerate(table.columns) if re.fullmatch(pattern, plain(name.rpartition(".")[2]))]


def of_statuses(table: Table) -> dict[int, bool]:
    """Return position -> whether the name leaves no doubt, for the columns that may hold statuses. The whole of a path counts,
    as in `status.code`."""
    names = [plain(name) for name in table.columns]
    return {
        place: bool(_STATUS.fullmatch(name))
        for place, name in enumerate(names)
        if _STATUS.fullmatch(name) or _PERHAPS_STATUS.fullmatch(name)
    }


def is_main_name(name: str, role: str) -> bool:
    """Whether a column of this name is as good a choice for users or items as any other."""
    return plain(name) in NAMES[role] and plain(name) not in DOUBTFUL and not is_device(name)


def is_device(name: str) -> bool:
    """Whether a column of this name tells browsers apart, not people."""
    return plain(name) in _OF_DEVICES


def rivals(table: Table, role: str, place: int) -> list[int]:
    """Return the positions of the other columns whose names fit the role of the column at `place`."""
    found = named(table, [name for name in _names(role) if name not in _NO_IDS])
    if role == "time":
        found += [other for other, name in enumerate(table.columns) if _OF_TIMES.fullmatch(plain(name)) and other not in found]
    return [other for other in found if other != place]


def possible_times(table: Table) -> dict[int, bool]:
    """Return position -> whether the name has a word for what a row records, for the columns whose names suggest a point in time.
    Only their cells can confirm that."""
    return {
        place: _OF_ACTION.fullmatch(words) is not None
        for place, words in enumerate(map(_words, table.columns))
        if _TIME_WORDS.fullmatch(words) and not _OTHER_TIME.search(words)
    }


def with_dates(table: Table) -> list[int]:
    """Return the positions of the columns whose first cells look like dates, unless their names show that they are about
    something else."""
    places = [place for place, name in enumerate(table.columns) if not _OTHER_TIME.search(_words(name))]
    rows = table.sample(places) if places else []
    return [place for at, place in enumerate(places) if 2 * sum(bool(_DATE.match(row[at] or "")) for row in rows) > len(rows)]


def prefixed_ids(table: Table, role: str) -> list[int]:
    """Return the positions of columns such as `click_article_id`. Another prefix, such as `next`, may change the meaning."""
    names = [name for name in NAMES[role] if name.endswith("id") and name not in (*DOUBTFUL, *_NO_IDS)]
    return matching(table, f"{_ACTION}({'|'.join(names)})")


def describing_items(table: Table) -> list[int]:
    """Return the positions of columns such as `title`, which stand for the items only if no column has their ids."""
    return named(table, sorted(_NO_IDS))


def date_and_clock(table: Table, place: int) -> tuple[int, int] | None:
    """Return the positions of a column of days and of one with the time of day, if the column at `place` is one of them."""
    hours = named(table, ("hour", "hourofday", "eventhour", "orderhour"))
    places = list(dict.fromkeys([place, *rivals(table, "time", place), *named(table, ("day", "timeofday", "clock")), *hours]))
    if len(places) < 2:
        return None
    rows = table.sample(places)
    days, clocks = [], []
    for at, one in enumerate(places):
        texts = [cell.strip() for row in rows if (cell := row[at]) is not None]
        clock = _HOUR if one in hours else _CLOCK
        if 2 * sum(clock.fullmatch(text) is not None for text in texts) > len(texts):
            clocks.append(one)
        elif texts and all(_is_day(text) for text in texts):
            days.append(one)
    if days and clocks and place in (days[0], clocks[0]):
        return days[0], clocks[0]
    return None


def _is_day(text: str) -> bool:
    text = text.removesuffix(" 00:00:00")
    return ":" not in text and re.fullmatch(r"\d{8}|\w+[-/. ]+\w+[-/., ]+\w+", text) is not None


def joined_columns(table: Table, chosen: Chosen) -> dict[str, tuple[int, ...]]:
    """Return role -> positions, for the roles that the user has given as `shop+item`. Raises UnreadableTable."""
    found = {}
    for role in ("user", "item", "time"):
        name = chosen.get(role) or ""
        if "+" in name and name not in table.columns:
            found[role] = tuple(position(table, part.strip()) for part in name.split("+"))
    if len(found.get("time", ())) > 2:
        raise UnreadableTable(f"{table.name}: --time joins only two columns, the day and the time of day")
    return found


def find_columns(table: Table, chosen: Chosen, fallback: Chosen | None = None) -> dict[str, int]:
    """Return role -> position of its column, for the roles that have one; of joined columns, the last. `fallback`: the choice for
    a table without a header whose layout is unknown. Raises UnreadableTable."""
    joined = joined_columns(table, chosen)
    unused = [role for role, name in chosen.items() if name == NONE and NONE not in table.columns]
    given = {role: name for role, name in chosen.items() if name is not None and role not in (*joined, *unused)}
    found = {role: position(table, name) for role, name in given.items()} | {role: parts[-1] for role, parts in joined.items()}
    if table.has_header is False:
        layout = _layout(table) or {role: position(table, name) for role, name in (fallback or {}).items() if name}
        if all(layout.get(role, place) == place for role, place in found.items() if role in ("user", "item")):
            found = {role: place for role, place in layout.items() if place not in found.values()} | found
    else:
        spellings = [plain(name) for name in table.columns]
        for role, names in NAMES.items():
            for name in names:
                places = [place for place, one in enumerate(spellings) if one == name and place not in found.values()]
                if role in found or not places or (name == "title" and not _OF_REVIEWS.isdisjoint(spellings)):
                    continue
                if len(places) > 1 and role in ("user", "item", "value"):
                    raise UnreadableTable(
                        f"{table.name}: columns {places[0] + 1} and {places[1] + 1} are both called {table.columns[places[0]]!r}",
                        f"give the number of the right one with --{role}",
                    )
                found[role] = places[0]
        _find_by_more_names(table, found, chosen)
        _find_by_prefix(table, found)
    found = {role: place for role, place in found.items() if role not in unused}
    if lacking := [role for role in ("user", "item") if role not in found]:
        raise missing(table, *lacking)
    if found["user"] == found["item"]:
        raise UnreadableTable(f"{table.name}: users and items cannot be the same column", "check --user and --item")
    return found


def _find_by_more_names(table: Table, found: dict[str, int], chosen: Chosen) -> None:
    for role, names in _MORE_NAMES.items():
        # Deep in an event, a `name` or a `value` may belong to anything, but `properties.product_id` is clear.
        is_id = role in ("user", "item")
        wanted = [*(name for name in NAMES[role] if is_id and name not in _NO_IDS), *names]
        places = [place for place in named(table, wanted) if place not in found.values()]
        if places and role not in found:
            found[role] = places[0]
    # In an export of orders, `name` is that of the order.
    if chosen.get("title") is None and found.get("title") in named(table, ("name",)):
        better = [place for place in named(table, _MORE_NAMES["title"]) if place not in found.values()]
        found["title"] = next(iter(better), found["title"])


def _find_by_prefix(table: Table, found: dict[str, int]) -> None:
    """This comes last, so that it changes only how those tables are read that would otherwise be refused."""
    for role in ("user", "item"):
        places = [place for place in prefixed_ids(table, role) if place not in found.values()]
        if len(places) == 1:
            found.setdefault(role, places[0])


def missing(table: Table, *roles: str) -> UnreadableTable:
    """Return the error for roles that need a column."""
    options = " and ".join(f"--{role}" for role in roles)
    how = f"give its number with {options}" if table.has_header is False else f"name it with {options}"
    if table.has_header is None:
        how += f"; if the first {table.row_name} is no header, give --no-header and numbers of columns"
    what = ", and which ".join(f"the {role}s" for role in roles)
    return UnreadableTable(f"{table.name}: which column holds {what}? {_described(table)}", how)


def has_column(table: Table, wanted: str) -> bool:
    """Whether this is the name or the number of a column."""
    return wanted.isdecimal() or plain(wanted) in map(plain, table.columns)


def position(table: Table, wanted: str) -> int:
    """Return the position of the column with this name or number. Raises UnreadableTable."""
    if wanted in table.columns:
        return table.columns.index(wanted)
    if wanted.isdecimal() and len(wanted) < 9 and 1 <= int(wanted) <= len(table.columns):
        if table.has_header is None:
            cause = f"{table.name}: is the first {table.row_name} a header? It has {listed(table.columns)}"
            raise UnreadableTable(cause, "say it with --header or --no-header")
        return int(wanted) - 1
    alike = [place for place, name in enumerate(table.columns) if plain(name) == plain(wanted)]
    if len(alike) != 1:
        raise UnreadableTable(f"{table.name}: there is no column {wanted!r}; {_described(table)}")
    return alike[0]


def _layout(table: Table) -> dict[str, int]:
    fitting = [layout for layout in _LAYOUTS if len(layout) == len(table.columns)]
    rows = table.sample(range(len(table.columns))) if fitting else []
    for layout in fitting:
        fits = [all(re.fullmatch(cell, (row[place] or "").strip()) for place, (_, cell) in enumerate(layout)) for row in rows]
        if 2 * sum(fits) > len(fits):
            return {role: place for place, (role, _) in enumerate(layout) if role}
    return {}


def _described(table: Table) -> str:
    if table.has_header is not False:
        return f"the columns are {listed(table.columns, limit=100)}"
    first = next(iter(table.sample(range(len(table.columns)))), ())
    return f"there is no header, so the columns are 1 to {len(table.columns)}; the first {table.row_name} has {listed(first)}"
