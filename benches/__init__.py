"""Quorate's benchmarks. README.md lists them."""

import pathlib

ROOT = pathlib.Path(__file__).resolve().parent.parent  # of the repository
