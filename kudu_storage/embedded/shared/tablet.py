"""The name of a shared tablet in the pickles that releases up to 0.7.0 have stored. Nothing imports this module."""
from kudu_storage.embedded.tablet import unpickled

SharedTablet = unpickled
