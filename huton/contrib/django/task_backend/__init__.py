"""The backend for Django's tasks framework, and its worker.

``backend``, ``results`` and ``worker`` need Django 6.0 or later. The package is not named ``tasks``, because Celery and
Huey import the module of that name from every installed application.
"""
