"""The cost of everyday operations at one size and at ten times that size."""
