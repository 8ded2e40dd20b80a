"""What clients notice of moves, migrations, upgrades and outages."""
