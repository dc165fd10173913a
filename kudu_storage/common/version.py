"""The version of the distribution. It has a module of its own so that no package imports the top-level one."""
__version__ = "0.8.0"
