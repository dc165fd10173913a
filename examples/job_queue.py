"""A job queue with leases, as a Django project in one file. docs/web_servers.md explains it.

    gunicorn -c /dev/null -w 4 job_queue:app
    curl -X PUT -d 'resize cat.png' localhost:8000/jobs/17
    curl -X POST localhost:8000/leases                  # {"id": "17", "body": "resize cat.png", "attempt": 1}
    curl -X DELETE localhost:8000/leases/17/1           # the job is done
"""
import os
import time

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from django.views.decorators.http import require_http_methods

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, RowError, TransactionAborted, WaitTimeout

LEASE_S = float(os.environ.get("LEASE_SECONDS", 30))
WAIT_S = 5
STATUSES = {InvalidArgument: 400, UnicodeError: 400, RowError: 409, TransactionAborted: 503, WaitTimeout: 503}

builder = kudu.schema_builder()
builder.add_column("id", kudu.string, nullable=False, primary_key=True)
builder.add_column("body", kudu.string, nullable=False)
builder.add_column("attempt", kudu.int64, nullable=False)
builder.add_column("due", kudu.double)      # when the job may be leased next; NULL once it is done
jobs = Tablet.open("data/jobs", create=builder.build(), evolve=True, shared=True)


@require_http_methods(["PUT"])
def submit(request: HttpRequest, job_id: str) -> JsonResponse:
    with jobs.transaction(timeout=WAIT_S) as queue:
        queue.insert({"id": job_id, "body": request.body.decode(), "attempt": 0, "due": 0.0})
    return JsonResponse({"id": job_id}, status=201)


@require_http_methods(["POST"])
def lease(request: HttpRequest) -> JsonResponse:
    with jobs.transaction(timeout=WAIT_S) as queue:
        for job_id, body, attempt in queue.scan(jobs["due"] <= time.time(), ["id", "body", "attempt"], 1).as_tuples():
            queue.update({"id": job_id, "attempt": attempt + 1, "due": time.time() + LEASE_S})
            return JsonResponse({"id": job_id, "body": body, "attempt": attempt + 1})
    return JsonResponse({"error": "no job is due"}, status=404)


@require_http_methods(["DELETE"])
def finish(request: HttpRequest, job_id: str, attempt: int) -> JsonResponse:
    with jobs.transaction(timeout=WAIT_S) as queue:
        queue.update({"id": job_id, "due": None}, expect={"attempt": attempt})
    return JsonResponse({"id": job_id})


class Errors(MiddlewareMixin):
    def process_exception(self, request: HttpRequest, error: Exception) -> JsonResponse | None:
        return next((JsonResponse({"error": getattr(error, "kind", "invalid_argument")}, status=status)
                     for kind, status in STATUSES.items() if isinstance(error, kind)), None)


urlpatterns = [path("jobs/<job_id>", submit), path("leases", lease), path("leases/<job_id>/<int:attempt>", finish)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["localhost", "127.0.0.1"], MIDDLEWARE=[f"{__name__}.Errors"])
app = get_wsgi_application()
