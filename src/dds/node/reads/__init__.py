"""Metering and payment of reads."""
