"""The program of scripts/chaos.sh. scripts/cluster.sh, benchmarks and checks use some of its modules too."""
