"""Tests the dashboard in a real browser, with a real cluster. Run by `make test-browser`; needs Debian's package `chromium`.

With `--rewrite`, it also replaces the manual's screenshot of the dashboard."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from chromium_page import Page, chromium_page
from invented_run import invent, invent_of_system
from PIL import Image
from real_node import wait_until

from sim.local.folder.layout import running_drill
from sim.local.process import tie_to_this_process
from sim.local.supervisor.control import Control
from sim.script import LocalCluster

pytestmark = [pytest.mark.browser, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
SCREENSHOT = ROOT / "docs" / "images" / "dashboard.png"
LEADER = "document.querySelector('tr.leader td')?.textContent"
NO_POWER = "document.querySelectorAll('.node.dark').length"


def start_dashboard(*arguments: str | Path) -> tuple[subprocess.Popen[str], str]:
    """Start the command `dashboard`. Returns its process and its address."""
    process = subprocess.Popen(
        [sys.executable, "scripts/cluster.py", "dashboard", "--json", *map(str, arguments)],
        cwd=ROOT, stdout=subprocess.PIPE, text=True, preexec_fn=tie_to_this_process(),
    )  # fmt: skip
    assert process.stdout is not None
    return process, json.loads(process.stdout.readline())["url"]


def save_small(picture: Path, path: Path) -> None:
    """Save a picture with its 256 most frequent colours only."""
    image = Image.open(picture).convert("RGB")
    frequent = sorted(image.getcolors(1 << 20) or (), reverse=True)[:256]
    palette = Image.new("P", (1, 1))
    palette.putpalette([value for _, colour in frequent for value in colour])
    image.quantize(palette=palette, dither=Image.Dither.NONE).save(path, optimize=True)


def stop(process: subprocess.Popen[str]) -> None:
    process.terminate()
    process.communicate(timeout=20)


def check_loads(page: Page, url: str) -> None:
    """Check that the page had no errors and requested nothing from other hosts."""
    assert page.errors == []
    assert page.requests
    assert [address for address in page.requests if not address.startswith((f"{url}/", "about:"))] == []


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Path]:
    folder = tmp_path / "local cluster"
    LocalCluster(folder, nodes=5, domains=3).up()
    yield folder
    Control(folder).down()


def test_the_leader_moves_when_its_domain_is_switched_off_and_a_cut_link_is_shown(cluster: Path, tmp_path: Path) -> None:
    process, url = start_dashboard("--folder", cluster)
    try:
        with chromium_page(tmp_path / "profile") as page:
            page.open(url)
            first = page.wait_for(LEADER)
            page.click("#load")
            page.wait_for("Number(document.querySelector('#writes output').textContent) > 20")
            page.wait_for("document.querySelector('#latency output').textContent.includes(' ms, ')")
            domain = page.evaluate(
                "document.querySelector('tr.leader').parentElement.querySelector('[data-power]').dataset.power"
            )
            page.click(f"[data-power={domain}]")
            page.wait_for(f"{LEADER} !== {json.dumps(first)} && {LEADER}")
            page.wait_for(f"document.querySelector('[data-power={domain}]').getAttribute('aria-checked') === 'false'")
            page.wait_for("document.querySelector('#events').textContent.includes('lost its power')")

            # With the keyboard: cut the link between the new leader and another node.
            # On a busy machine the leader may change again, or its links may be shown as dead for a moment.
            link = f"document.querySelector(`.link[aria-label~=${{{LEADER}}}]:not(:has(.dead))`)"
            page.wait_for(f"(link => link && (link.focus(), true))({link})")
            page.press("Enter", "\r")
            page.wait_for("document.querySelectorAll('.link line.cut').length === 2")
            page.press("Enter", "\r")
            page.wait_for("document.querySelectorAll('.link line.cut').length === 0")

            page.wait_for("!document.querySelector('[aria-busy=true]')")
            page.click(f"[data-power={domain}]")
            page.wait_for("document.querySelectorAll('tr.down').length === 0", 30)
            assert page.evaluate("document.querySelector('#notice').hidden")
            check_loads(page, url)
    finally:
        stop(process)


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_the_dashboard_says_that_there_is_no_quorum_only_while_there_is_none(protocol: str, tmp_path: Path) -> None:
    is_hidden = "document.querySelector('#no-quorum').hidden"
    with LocalCluster(tmp_path / "c", nodes=4, domains=4, protocol=protocol, machine="kv") as cluster:
        process, url = start_dashboard("--folder", tmp_path / "c")
        try:
            with chromium_page(tmp_path / "profile") as page:
                page.open(url)
                page.wait_for(f"document.querySelectorAll('.node').length === 4 && {is_hidden}")

                cluster.cut("A")
                cluster.cut("B")
                page.wait_for(f"!{is_hidden}", 30)

                cluster.restore("A")
                page.wait_for(is_hidden, 60)
        finally:
            stop(process)


def test_the_dashboard_shows_a_running_drill_but_its_switches_are_disabled(tmp_path: Path, pytestconfig: pytest.Config) -> None:
    run = tmp_path / "default-drill"
    command = [sys.executable, "scripts/drill.py", "run", "default", "--synthetic", "--seed", "7", "--out", str(run)]
    drill = subprocess.Popen(
        command, cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=tie_to_this_process()
    )
    try:
        wait_until(lambda: running_drill(run / "cluster"), "the drill has a cluster", 60)
        process, url = start_dashboard(run)
        try:
            with chromium_page(tmp_path / "profile", "1300,1020") as page:
                page.open(url)
                page.wait_for(f"{LEADER} && [...document.querySelectorAll('li.bad')].length > 1 && {NO_POWER} > 0", 60)
                page.screenshot(tmp_path / "page.png")
                assert "would spoil its result" in page.evaluate("document.querySelector('#notice').textContent")
                assert page.evaluate("document.querySelector('[data-power]').getAttribute('aria-disabled')") == "true"
                check_loads(page, url)
        finally:
            stop(process)
    finally:
        drill.send_signal(signal.SIGINT)
        drill.wait(30)
    picture = SCREENSHOT if pytestconfig.getoption("--rewrite") else tmp_path / "small.png"
    save_small(tmp_path / "page.png", picture)
    assert picture.stat().st_size < 200_000


def test_a_finished_run_is_played_back_in_a_narrow_dark_window(tmp_path: Path) -> None:
    process, url = start_dashboard(invent(tmp_path / "run", seconds=12))
    try:
        with chromium_page(tmp_path / "profile", "520,1000", "--blink-settings=preferredColorScheme=0") as page:
            page.open(url)
            assert page.wait_for(LEADER) == "n1"
            page.evaluate("document.querySelector('#speed').value = '16'")
            # The playback takes under a second, so polling could miss the label that the click gives the button.
            page.evaluate("addEventListener('click', (event) => { window.label = event.target.textContent; })")
            page.click("#play")
            assert page.wait_for("window.label") == "Pause"
            page.wait_for("document.querySelector('#play').textContent === 'Play'")
            page.wait_for(f"{LEADER} === 'n5'")  # the table is drawn one animation frame after the button
            assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
            assert page.evaluate("document.querySelector('[data-power]').getAttribute('aria-disabled')") == "true"
            check_loads(page, url)
    finally:
        stop(process)


def test_a_run_of_another_program_shows_its_roles_and_no_empty_columns(tmp_path: Path) -> None:
    process, url = start_dashboard(invent_of_system(tmp_path / "run"))
    try:
        with chromium_page(tmp_path / "profile") as page:
            page.open(url)
            assert page.wait_for(LEADER) == "n1"
            page.evaluate("slider.value = 5.5; slider.dispatchEvent(new Event('input'))")
            page.wait_for(f"{LEADER} === 'n2' && {NO_POWER} === 1")
            shown = "[...document.querySelectorAll('thead th')].filter((one) => one.offsetWidth).map((one) => one.textContent)"
            assert page.evaluate(shown) == ["node", "role"]
            assert page.evaluate("document.querySelector('.lane-fresh').getAttribute('d')")
            check_loads(page, url)
    finally:
        stop(process)
