"""The program of scripts/chaos.sh, and the relay that scripts/cluster.sh uses too."""
