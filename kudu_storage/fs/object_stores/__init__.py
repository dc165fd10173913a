"""Object stores and HDFS, in which backups and archived log segments can be kept."""
