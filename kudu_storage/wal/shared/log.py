"""The name of a shared log in the pickles that releases up to 0.7.0 have stored. Nothing imports this module."""
from kudu_storage.embedded.log import SharedLog as SharedLog
