"""The Django site's models."""

from django.db import models


class Page(models.Model):
    """Django warns if this model is registered twice."""
