"""Metrics under Apache Kudu's names, for dashboards and collectors that were written for its servers. Pure.

`definitions` lists them, `entities` filters and merges them, and `formats` renders them. The parent package measures
them, in server_entity.py and tablet_entities.py. A metric that is not measured is left out, and never a constant.
"""
