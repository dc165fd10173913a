"""What a master keeps whether it leads or not: the rows of the catalog, and the tablet servers that have registered."""
