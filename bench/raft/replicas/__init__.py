"""Groups of three processes: ours, etcd and pysyncobj."""
