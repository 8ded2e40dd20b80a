"""The parts of headline.py: its rows, the servers that it compares, the measuring, and the printed table."""
