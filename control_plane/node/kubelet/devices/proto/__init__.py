"""Messages of device plug-ins, and of those who watch over devices."""
