"""What a node's process tells about itself: metrics, saved events, load, and the watchdog of systemd."""
