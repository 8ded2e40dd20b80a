"""What the benchmarks share: clusters, a minimal client, and measurements in turns."""
