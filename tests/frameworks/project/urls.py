import asyncio

import work
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from shop import class_views, models, thread_views, views


def deposit(request, amount):
    models.deposit(1, amount)
    return HttpResponse("paid")


@transaction.non_atomic_requests
def deposit_alone(request, amount):
    return deposit(request, amount)


@transaction.non_atomic_requests
async def in_thread(request, number):
    view = asyncio.create_task(thread_views.invoice(request, number))
    try:
        return await asyncio.shield(view)
    except asyncio.CancelledError:
        # Some releases of `sync_to_async` pass a cancellation on only when their thread has ended.
        view.cancel()
        work.note("request", "dropped")
        return await view


urlpatterns = [
    path("thread/<int:number>", in_thread),
    path("class/<int:number>", class_views.Invoice.as_view()),
    path("invoice/<int:number>", views.invoice),
    path("async/<int:number>", views.invoice_async),
    path("deposit/<int:amount>", deposit_alone),
    path("nested/<int:amount>", deposit),
]
