"""Memory, eviction and large data sets."""
