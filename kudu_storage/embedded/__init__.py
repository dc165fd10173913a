"""`kudu_storage.Tablet`: creating, opening and bootstrapping a tablet that runs in this process without peers."""
