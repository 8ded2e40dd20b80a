"""Tools that compare builds and show where the time goes."""
