"""The table of moved modules and names, and its import hook."""

import importlib
import pickle
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from release_samples import RELEASES

from consensus import moved

ROOT = Path(__file__).parents[2]


def find(path):
    module, _, name = path.partition(":")
    return getattr(importlib.import_module(module), name) if name else importlib.import_module(module)


def python(program, *arguments):
    line = [sys.executable, "-c", textwrap.dedent(program), *map(str, arguments)]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_every_old_path_gives_the_same_object_as_the_new_one():
    for old, new in moved.MOVED.items():
        if old.endswith(":*"):
            defined = [name for name, value in vars(find(new)).items() if getattr(value, "__module__", None) == new]
            assert all(find(old.replace("*", name)) is find(f"{new}:{name}") for name in defined), old
            continue
        assert find(old) is find(new), old
        if ":" not in old:
            assert find(old).__name__ == find(old).__spec__.name == moved.current(new)


def test_no_line_of_the_table_hides_a_file_or_a_name():
    for old in moved.MOVED:
        module, _, name = old.partition(":")
        if name:
            assert name not in vars(find(module)), old
        else:
            path = ROOT.joinpath(*module.split("."))
            assert not path.with_suffix(".py").exists(), old
            assert not (path / "__init__.py").exists(), old


@pytest.mark.medium
def test_every_module_of_the_latest_two_releases_is_found_under_its_old_path():
    files = set()
    for release in RELEASES[-2:]:
        line = ["git", "ls-tree", "-r", "--name-only", release, "consensus", "node", "sim", "ridethrough"]
        listed = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)
        if listed.returncode:
            pytest.skip("needs a clone with the commit of the release")
        files.update(listed.stdout.splitlines())
    gone = [file for file in sorted(files) if file.endswith(".py") and not (ROOT / file).exists()]

    assert gone
    for file in gone:
        assert (ROOT / moved.current_file(file)).is_file(), file
        importlib.import_module(file.removesuffix(".py").removesuffix("/__init__").replace("/", "."))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("sim/virtual/host.py", "sim/virtual/hosts/host.py"),
        ("sim/virtual/disk/rot.py", "sim/virtual/hosts/disk/rot.py"),  # its package has moved
        ("sim/virtual/disk/__init__.py", "sim/virtual/hosts/disk/__init__.py"),
        ("sim/virtual/disk.py", "sim/virtual/hosts/disk/memory_disk.py"),  # a package took its path, and moved later
        ("consensus/core.py", "consensus/core.py"),
        ("../no.such/file.txt", "../no.such/file.txt"),
    ],
)
def test_the_path_of_a_file_leads_to_where_it_is_now(old, new):
    assert moved.current_file(old) == new


def test_a_pickle_with_an_old_path_and_name_is_loaded():
    assert pickle.loads(b"cconsensus.raft.electing\nElecting\n.") is find("consensus.raft.election:Election")


def test_what_never_existed_is_still_missing():
    with pytest.raises(ModuleNotFoundError, match=r"sim\.virtual\.nothing"):
        find("sim.virtual.nothing")
    with pytest.raises(AttributeError, match="has no attribute 'Nothing'"):
        find("consensus.raft.electing:Nothing")


@pytest.mark.process
def test_the_hook_imports_nothing_that_the_table_names():
    loaded = python("import sys, node; print(*sorted(name for name in sys.modules if name.startswith(('consensus', 'sim'))))")
    assert loaded.split() == ["consensus", "consensus.lazy_exports", "consensus.moved"]


@pytest.mark.process
def test_old_names_exist_in_a_module_that_a_mutant_has_changed():
    python("""
        import sys
        from sim.explore import mutants_import
        file = "consensus/raft/election.py"
        sys.meta_path.insert(0, mutants_import.Finder([], {file: open(file).read() + "CHANGED = True"}))
        from consensus.raft.electing import CHANGED, Electing
    """)


@pytest.mark.process
def test_packages_modules_and_names_can_move_again_and_again(tmp_path):
    for name, text in {
        "new/__init__.py": "",
        "new/__main__.py": "print('the package runs')",
        "new/part.py": "class Thing: ...\nif __name__ == '__main__': print('the module runs')",
        "stays.py": "def __getattr__(name):\n    if name == 'own': return 7\n    raise AttributeError(name)",
        "apart.py": "",
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    program = """
        import runpy, sys, sim
        from consensus import moved
        sim.__path__.append(sys.argv[1])
        moved.MOVED.update({
            "sim.oldest": "sim.old", "sim.old": "sim.new", "sim.old.left": "sim.apart",
            "sim.oldest.part:First": "sim.old.part:Thing", "sim.stays:Gone": "sim.oldest.part:First",
        })
        moved._old_names.cache_clear()
        runpy._run_module_as_main("sim.oldest.part")  # what `python -m` calls
        runpy._run_module_as_main("sim.old")
        from sim.stays import Gone, own
        from sim.old import left
        import sim.oldest.part, sim.new.part, sim.apart, sim.oldest.left
        assert sim.oldest.part is sim.new.part and Gone is sim.new.part.Thing and own == 7
        assert left is sim.apart is sys.modules["sim.oldest.left"]
    """
    assert python(program, tmp_path) == "the module runs\nthe package runs\n"
