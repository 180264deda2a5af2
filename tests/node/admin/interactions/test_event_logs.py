"""Tests of event types, labels, and columns that compete for a role."""

import json
from contextlib import ExitStack
from datetime import date, time

import pyarrow
import pytest
from pyarrow import parquet

from node.admin.interactions.columns import ROLES
from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.tables.source import UnreadableTable


@pytest.fixture
def read(tmp_path):
    """Returns the survey of a text or of Parquet columns, and its interactions. Options are named like those of `import`."""

    def read(content, **options):
        if isinstance(content, dict):
            parquet.write_table(pyarrow.table(content), tmp_path / "f")
        else:
            (tmp_path / "f").write_text(content)
        columns = {role: options.pop(role, None) for role in ROLES}
        with ExitStack() as stack:
            found = Survey(tmp_path / "f", ReadOptions(columns=columns, negative=True, **options), stack)
            return found, [row for chunk in found.rows.chunks() for row in chunk]

    return read


def table(header, rows):
    return header + "\n" + "".join(",".join(map(str, row)) + "\n" for row in rows)


def lines(*objects):
    return "".join(json.dumps(one) + "\n" for one in objects)


def items(rows):
    return [item for _, item, _ in rows]


SHOP = "user_id,product_id,event_type\n1,10,view\n1,11,remove_from_cart\n2,10,purchase\n2,12,Dislike\n3,10,view\n"
LOGS = {
    "REES46": SHOP,
    "RetailRocket": "timestamp,visitorid,event,itemid,transactionid\n1,1,view,10,\n2,2,addtocart,10,\n3,3,transaction,10,7\n",
    "Taobao": "1,10,77,pv,1511544070\n2,10,77,buy,1511544071\n3,10,77,fav,1511544072\n",
    "GA4": lines(
        {"event_name": "session_start", "user_pseudo_id": "1", "items": []},
        {"event_name": "page_view", "user_pseudo_id": "1", "items": []},
        {"event_name": "my_banner", "user_pseudo_id": "1", "items": [{"item_id": "(not set)"}]},
        {"event_name": "view_item_list", "user_pseudo_id": "1", "items": [{"item_id": "11"}, {"item_id": "12"}]},
        *({"event_name": "view_item", "user_pseudo_id": user, "items": [{"item_id": "10"}]} for user in "123"),
    ),
    "Segment": lines(
        {"type": "identify", "userId": 1},
        {"type": "track", "event": "Product Removed", "userId": 1, "properties": {"product_id": 11}},
        *({"type": "track", "event": "Product Viewed", "userId": user, "properties": {"product_id": 10}} for user in (1, 2, 3)),
    ),
    "Shopify": "Name,Email,Financial Status,Lineitem quantity,Lineitem name,Lineitem sku\n"
    "#1,1,paid,1,Cup,10\n#2,2,refunded,1,Pot,11\n#2,2,,1,Pan,12\n#3,2,paid,1,Cup,10\n#3,3,,1,Cup,10\n",
    "a column of any name": "user,item,was\n1,10,click\n1,11,skip\n2,10,like\n3,10,like\n",
    "a rating in words": "user,item,rating\n1,10,like\n1,11,dislike\n2,10,like\n3,10,like\n",
    "a state": "user,item,status\n1,10,delivered\n1,11,cancelled\n2,10,shipped\n3,10,shipped\n",
    "RecBole": "user_id:token\titem_id:token\tlabel:float\n1\t10\t1.0\n1\t11\t0.0\n2\t10\t1\n2\tNULL\t-1\n3\t10\t1\n",
    "truths": {"user": [1, 1, 2, 3], "item": [10, 11, 10, 10], "is_click": [True, False, True, True]},
    "votes": "user,item,vote\n1,10,up\n1,11,down\n2,10,up\n3,10,up\n",
    "counts": "user,item,clicks\n1,10,1\n1,11,0\n2,10,7\n3,10,2\n",
    "type and label": "user,item,action,label\n1,10,view,1\n1,11,view,0\n1,12,dislike,1\n2,10,view,1\n3,10,view,1\n",
    "no labels": "user,item,label,type,reordered\n1,10,Motown,album,0\n2,10,Motown,single,1\n3,10,Motown,album,0\n",
}


@pytest.mark.parametrize("log", LOGS)
def test_only_the_likes_of_a_log_are_learned(read, log):
    found, rows = read(LOGS[log])
    assert (rows, found.reasons()) == ([(1, 10, 1), (2, 10, 1), (3, 10, 1)], [])


def test_each_type_has_its_weight_and_is_counted(read):
    found, rows = read(SHOP, weights={"Purchase": 5, "dislike": -2, "view": 0, "veiw": 1})
    assert (rows, found.rows.dislikes) == ([(2, 10, 5), (2, 12, -2)], 1)
    assert found.facts()["types"]["event"]["view"] == {"weight": 0, "used": 0, "left_out": 2}
    assert "view: 2 left out, Dislike: 1 with weight -2, purchase: 1 with weight 5" in found.describe()[1]
    assert "veiw" in found.notes[0]
    assert read(SHOP, weights={"purchase": 2, "*": 0})[1] == [(2, 10, 2)]
    assert len(read(SHOP, event="none")[1]) == 5
    assert read("user,item,label\n1,1,0.0\n1,2,1\n", weights={"0": -1})[1] == [(1, 1, -1), (1, 2, 1)]


def test_a_weight_multiplies_a_value_and_a_negative_one_stays_a_dislike(read):
    text = "user,item,event,quantity\n1,1,view,\n1,2,purchase,3\n1,3,refund,-2\n1,4,purchase,999999\n"
    weights = {"purchase": 5, "refund": -1}
    assert [value for _, _, value in read(text, weights=weights)[1]] == [1, 15, -2, 1_000_000]
    assert [value for _, _, value in read(text, weights=weights, value="none")[1]] == [1, 5, -1, 5]


def test_a_like_without_an_item_is_invalid(read):
    assert read("user,item,event\n1,,purchase\n1,,dislike\n")[0].skipped_rows == 1


ORDER_LINES = table("item_id,customer_id,product_id", ((n, n % 20, n % 7) for n in range(300)))
TWO_SHOPS = "user,shop_id,item_id,title\n1,a,1,Cup\n1,b,1,Pot\n2,a,1,Cup\n"
LATE = [(n % 9, n % 7) for n in range(300)]


@pytest.mark.parametrize(
    ("content", "options", "said", "settled"),
    [
        (table("user,item,event", [*((*row, "view") for row in LATE), (1, 1, "zap")]), {}, r"zap \(1\).*--weights.*--ignore",
         {"weights": {"zap": 0}}),
        ("user_id,item_id,behavior_type\n1,1,1\n1,2,4\n", {}, r"1 \(1\), 4 \(1\)", {"weights": {"*": 1}}),
        ("user,item,label\n1,1,1\n1,2,\n", {}, r"\(empty\)", {"weights": {"(empty)": 0}}),
        ("user,item,label\n1,1,0.3\n", {}, "0.3.*--label none", {"label": "none"}),
        ("user,item,event,label\n1,1,view,0.3\n", {}, "--event none and then", {"event": "none", "weights": {"0.3": 1}}),
        ("user,item,type\n1,1,view\n1,2,skip\n1,3,zap\n", {}, "zap", {"weights": {"*": 1}}),
        ("user,item,what\n1,1,a\n", {"weights": {"a": 2}}, "--event", {"event": "what"}),
        ("user,item,click,conversion\n1,1,1,0\n1,2,0,0\n", {}, "--label click or --label conversion", {"label": "click"}),
        ("user,item,event,action\n1,1,buy,cancelled\n1,2,skip,paid\n", {}, "--event event or --event action", {"event": "event"}),
        (ORDER_LINES, {}, "only number the rows.*--item product_id", {"item": "product_id"}),
        (table("user,item_id,product_id", ((n, n % 3, n % 7) for n in range(50))), {}, "--item item_id or", {"item": "item_id"}),
        ("user,item,date,time\n1,1,2020-01-01,10:00\n", {"time": "time"}, r"--time date\+time", {"time": "date+time"}),
        (TWO_SHOPS, {}, r"--item shop_id\+item_id or --item item_id", {"item": "shop_id+item_id"}),
        ("user_id,user_pseudo_id,item\n1,a,1\n,b,2\n", {}, "--user user_pseudo_id or", {"user": "user_pseudo_id"}),
        ("user,Item,SKU\n1,Green Tea,7\n2,Green Tea,7\n", {}, "--item SKU or", {"item": "SKU"}),
        ("user,tenant,item\n1,a,1\n1,b,2\n", {}, r"--user tenant\+user or", {"user": "tenant+user"}),
        (table("user,item_id,variant", ((1, n, n % 3) for n in range(1000))), {}, "no item_id occurs twice", {"item": "variant"}),
        ("user,item,value,quantity\n1,1,20,2\n", {}, "--value value or --value quantity", {"value": "quantity"}),
        ("user,item,time\n1,1,70\n1,2,5\n", {}, "duration.*--time time.*--time none", {"time": "none"}),
        ("user,item,time\n1,1,morning\n1,2,night\n", {}, "morning.*--time none", {"time": "none"}),
        (table("user,item,date", ((u, i, f"2020-01-1{i}") for u, i in LATE)), {}, "same for an item", {"time": "none"}),
        ("user,item,click_date\n1,1,01/02/2026\n1,2,02/01/2026\n", {}, "--time-format", {"time_format": "day-first"}),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)  # fmt: skip
def test_what_the_cells_do_not_settle_is_asked(read, content, options, said, settled):
    with pytest.raises(UnreadableTable, match=said):
        read(content, **options)
    assert read(content, **options | settled)[1]


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("user,shop,item\n1,a,1\n2,b,1\n", "counts as one item"),
        (table("item,user_id,customer_id", [*((i, u, u) for u, i in LATE), (1, "", 5)]), "--user customer_id"),
    ],
    ids=lambda value: value[:30],
)
def test_what_was_assumed_is_said(read, content, said):
    assert said in " ".join(read(content)[0].notes)


def test_of_two_times_that_disagree_the_one_with_the_better_name_is_taken(read):
    text = table("user,item,created_at,order_date", ((n, n, f"2020-01-0{n}", f"2021-01-0{9 - n}") for n in range(1, 9)))
    assert items(read(text)[1]) == list(range(1, 9))


def test_columns_that_say_the_same_need_no_choice(read):
    found, _ = read(table("user_id,username,item_id,sku,shop", ((u, f"u{u}", i, f"s{i}", "a") for u, i in LATE)))
    assert found.notes == []


def test_joined_ids_keep_shops_apart(read):
    found, rows = read(TWO_SHOPS + "3,a/b,c,x\n3,a,b/c,y\n4,,1,z\n", item="shop_id+item_id")
    assert (items(rows), found.skipped_rows) == (["a/1", "b/1", "a/1", "a%2Fb/c", "a/b%2Fc"], 1)


@pytest.mark.parametrize(
    "content",
    [
        "user,item,date,time\n1,2,31.01.2020,9:00\n1,1,30.01.2020,11:00\n1,0,30.01.2020,9:30\n",
        "user,item,date,hour\n1,2,20200131,9\n1,1,20200130,11\n1,0,20200130,9\n",
        {"user": [1] * 3, "item": [2, 1, 0], "date": [date(2020, 1, day) for day in (2, 1, 1)],
         "time": [time(9), time(11), time(9)]},
        "user,item,date,event_timestamp\n1,2,20200131,1580461200000000\n1,1,20200130,1580382000000000\n"
        "1,0,20200130,1580374800000000\n",
        "user,item,created_at,order_date\n1,2,2019-01-01,2020-01-03\n1,1,2019-01-01,2020-01-02\n1,0,2019-01-01,2020-01-01\n",
        "user,item,time,date\n1,2,5,2020-01-03\n1,1,70,2020-01-02\n1,0,300,2020-01-01\n",
    ],
    ids=["date and time", "date and hour", "typed", "the finer one", "not the user's", "not a duration"],
)  # fmt: skip
def test_rows_are_sorted_by_the_columns_that_say_when_they_happened(read, content):
    assert items(read(content)[1]) == [0, 1, 2]


def test_the_counts_of_a_type_are_shown_whole(read):
    found, _ = read("user,item,event\n1,a,add_to_cart\n,b,add_to_cart\n2,b,view\n")
    assert "add_to_cart: 1 with weight 1 (and 1 left out because of another column), view: 1" in found.describe()[1]


NOW = 1_780_000_000


@pytest.mark.parametrize(
    "name", ["click_timestamp", "Click Timestamp", "viewTime", "seen_at", "visit_date", "timestamp_ms", "action_ts", "LOGTIME"]
)
def test_a_column_whose_name_and_cells_suggest_times_is_used(read, name):
    survey, rows = read(table(f"user,item,{name}", [(1, 2, (NOW + 5) * 1000), (1, 1, NOW * 1000)]))

    assert items(rows) == [1, 2]
    assert survey.facts()["columns"]["time"] == name


@pytest.mark.parametrize(
    ("name", "cell"),
    [
        ("play_time_ms", lambda row: NOW - row),
        ("birth_date", lambda row: f"2001-01-{28 - row}"),
        ("releaseDate", lambda row: f"2001-01-{28 - row}"),
        ("view_time", lambda row: 100 - row),
        ("first_visit_date", lambda row: NOW - row % 2),  # one time for each user
    ],
)
def test_a_column_that_does_not_say_when_a_row_happened_leaves_the_rows_as_they_are(read, name, cell):
    survey, rows = read(table(f"user,item,{name}", [(row % 2, row, cell(row)) for row in range(6)]))

    assert items(rows) == list(range(6))
    assert "time" not in survey.roles


def test_a_guessed_time_is_checked_up_to_the_last_row(read):
    rows = [(row % 7, row % 11, NOW - row) for row in range(20_000)] + [(1, 1, "never")]

    survey, _ = read(table("user,item,view_time", rows))

    assert survey.reasons()[0].startswith("1 invalid row, line 20002: view_time")


@pytest.mark.parametrize(
    ("header", "later", "earlier"),
    [
        ("session_time,view_time", f"{NOW},{NOW + 9}", f"{NOW + 1},{NOW + 2}"),
        ("click_date,click_timestamp", f"2026-05-28,{NOW + 9}", f"2026-05-28,{NOW}"),
        ("purchase_ts,seen_at", f",{NOW + 9}", f"{NOW},{NOW}"),
        ("visit_date,visit_time", "2026-05-28,10:00", "2026-05-28,09:00"),
    ],
)
def test_of_two_guessed_times_the_one_that_orders_the_rows_is_used(read, header, later, earlier):
    _, rows = read(f"user,item,{header}\n1,2,{later}\n1,1,{earlier}\n")

    assert items(rows) == [1, 2]


def test_time_none_turns_the_guess_off(read):
    _, rows = read(f"user,item,click_timestamp\n1,2,{NOW + 1}\n1,1,{NOW}\n", time="none")

    assert items(rows) == [2, 1]


def test_the_only_id_that_is_named_after_an_action_is_used(read):
    survey, rows = read("user_id,session_id,click_article_id\n1,2,3\n")

    assert rows == [(1, 3, 1)]
    assert survey.facts()["columns"]["item"] == "click_article_id"


@pytest.mark.parametrize(("chosen", "titles"), [({}, {3: "Rain", 4: "Rain"}), ({"title": "none"}, {})])
def test_such_an_id_is_preferred_to_a_title(read, chosen, titles):
    survey, rows = read("user_id,title,click_article_id\n1,Rain,3\n1,Rain,4\n", **chosen)

    assert items(rows) == [3, 4]
    assert survey.rows.titles == titles


@pytest.mark.parametrize(
    ("column", "cell"),
    [
        ("order_item_id", lambda row: row + 1),
        ("order_item_id", lambda row: row % 3 + 1),
        ("purchased_product_id", lambda row: "" if row % 10 else row % 7),
    ],
    ids=["numbers all rows", "numbers the rows of an order", "is mostly empty"],
)
def test_the_title_stays_the_item_if_such_an_id_does_not_fit_it(read, column, cell):
    _, rows = read(f"user_id,{column},title\n" + "".join(f"{row % 5},{cell(row)},Product {row % 7}\n" for row in range(70)))

    assert set(items(rows)) == {f"Product {number}" for number in range(7)}


@pytest.mark.parametrize("header", ["user_id,x,next_item_id", "user_id,viewed_item_id,purchased_item_id"])
def test_an_id_with_another_prefix_or_with_a_rival_is_not_guessed(read, header):
    with pytest.raises(UnreadableTable, match="--item"):
        read(f"{header}\n1,2,3\n")
