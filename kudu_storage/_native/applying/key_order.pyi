"""This module has no names for Python; key_order.pxd declares what it offers."""
