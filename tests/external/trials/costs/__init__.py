"""Counts and ratios that predict the speed on slow disks, over distance and on many cores."""
