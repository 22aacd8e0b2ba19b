"""What a watched table and an encrypted backup cost."""
