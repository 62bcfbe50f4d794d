"""The features of esb, one in each folder."""
