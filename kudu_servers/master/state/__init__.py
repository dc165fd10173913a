"""The state that every master keeps, leader or not: the catalog's rows and the registered tablet servers."""
