"""Benchmarks with real client libraries. They start clusters and install packages with the helpers of the client tests."""

import sys

from benches import ROOT

sys.path.append(str(ROOT / "tests/clients"))
