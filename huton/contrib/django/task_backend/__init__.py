"""The backend for Django's tasks framework, and its worker.

The package is not named ``tasks``, because Celery and Huey import the module of that name from every installed
application.
"""
