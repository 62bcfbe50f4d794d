"""Recorded traffic for `esb record` and `esb mock`. `folder.py` is the form on disk; `capture.py` fills it from a
store, with `anonymizer.py`; `playback.py` and `serving.py` stand in for the recorded systems."""
