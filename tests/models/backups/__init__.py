"""Random histories of sites that share one backup storage, checked against a model of their past states."""
