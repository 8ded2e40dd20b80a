"""A stand-in on loopback for the S3 APIs of Amazon, Google and R2, and for Amazon's STS. It refuses what they are documented to refuse."""
