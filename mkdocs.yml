# The manual as a site. `.ci/run docs` builds it into build/site; every warning is an error.
site_name: kudu-storage
site_description: Apache Kudu's replicated tablet storage as a Python package
site_dir: build/site
strict: true
use_directory_urls: false       # The site then works from the file system, without a web server.
exclude_docs: tools/
not_in_nav: decisions/*

theme:
  name: readthedocs
  highlightjs: false            # It would come from another site; Pygments highlights the code when the site is built.
  navigation_depth: 3
extra_css: [site.css]

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - tables
  - pymdownx.highlight: {noclasses: true}
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}       # GitHub's anchors

hooks: [docs/tools/site_pages.py, docs/tools/docstring_check.py]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            allow_inspection: false         # Native classes are documented from their .pyi stubs.
            docstring_options: {warn_unknown_params: false, warn_missing_types: false}
            docstring_section_style: list
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

nav:
  - Overview: index.md
  - quickstart.md
  - guarantees.md
  - Embed a log or a table: [log.md, embedding.md, objects.md, shared.md, web_servers.md, conditional_writes.md, protocols.md]
  - Back up and rebuild: [recovery.md, scrub.md, replay.md, commands.md]
  - Replicate a table: [node.md]
  - Replicate a state machine: [replica.md, replica_on_disk.md, replica_operations.md, rpc.md]
  - Run a cluster: [cluster.md, operations.md, restarts.md, monitoring.md, backup.md, repair.md]
  - Use tables: [client.md, lookups.md, deleting.md, changes.md, row_files.md, sql.md, sql_writes.md, sql_tables.md, sql_command.md,
                 testing.md, spark.md, engines.md]
  - More about clusters: [tserver.md, master.md, memory.md, rebalancing.md, retention.md, backup_stores.md, tablet_copy.md, metrics.md, scaling.md]
  - Security: [security.md, privileges.md, certificates.md, encryption.md]
  - upgrading.md
  - Reference:
      - reference/client.md
      - reference/aio.md
      - reference/backup.md
      - reference/schema.md
      - reference/tablet.md
      - reference/changes.md
      - reference/protocols.md
      - reference/log.md
      - reference/archive.md
      - reference/node.md
      - reference/replica.md
      - reference/servers.md
      - reference/offline.md
      - reference/rpc.md
      - reference/errors.md
      - reference/sql.md
      - reference/commands.md
      - reference/files.md
      - reference/flags.md
      - reference/metrics.md
      - reference/earlier_upgrades.md
      - differences.md
      - glossary.md
      - benchmarks.md
      - benchmarks_of_logs.md
      - changelog.md
  - Internals:
      - architecture.md
      - contributing.md
      - internals/code_map.md
      - internals/kudu_classes.md
      - internals/log.md
      - internals/shared_log.md
      - internals/tablet.md
      - internals/replay.md
      - internals/backup.md
      - internals/repair.md
      - internals/table_backup.md
      - internals/raft.md
      - internals/fast_path.md
      - internals/transport.md
      - internals/replica.md
      - internals/replicated_tablet.md
      - internals/tablet_copy.md
      - internals/tserver.md
      - internals/tserver_scans.md
      - internals/master.md
      - internals/node.md
      - internals/rpc.md
      - internals/client.md
      - internals/cluster.md
      - internals/simulation.md
      - internals/profiles.md
      - decisions.md
  - Formats:
      - formats/wal.md
      - formats/log_index.md
      - formats/rows.md
      - formats/cfile.md
      - formats/blocks.md
      - formats/metadata.md
      - formats/encryption.md
      - formats/repository.md
      - formats/krpc.md
