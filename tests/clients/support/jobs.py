"""Runs tests that need three nodes and a folder with the tasks of their workers."""

import pathlib
import tempfile
import traceback

from support.nodes import Nodes


def run_each(tests, tasks):
    """Give each test new nodes. Return the exit code of the script."""
    passed = failed = 0
    for test in tests:
        with tempfile.TemporaryDirectory() as name:
            folder = pathlib.Path(name)
            (folder / "tasks.py").write_text(tasks)
            nodes = Nodes(folder, kills=True)
            try:
                test(nodes, folder)
                print(f"{test.__name__} ok")
                passed += 1
            except Exception:
                traceback.print_exc()
                print(f"{test.__name__} FAILED")
                failed += 1
            finally:
                nodes.stop()
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0
