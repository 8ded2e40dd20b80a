"""Throughput and latency of requests."""
