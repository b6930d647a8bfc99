import asyncio

import late
import work
from asgiref.sync import sync_to_async
from cluster import client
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


def view_of(function):
    def view(request, name):
        function(name)
        return HttpResponse()

    return view


@transaction.non_atomic_requests
async def awaits_thread(request, name):
    async with client.lock(name):
        await sync_to_async(late.write)(name)
    return HttpResponse()


urlpatterns = [
    *(path(f"{one.__name__}/<name>", view_of(one)) for one in (late.fail, late.hold, late.bystand)),
    path("awaits_thread/<name>", awaits_thread),
    path("thread/<int:number>", in_thread),
    path("class/<int:number>", class_views.Invoice.as_view()),
    path("invoice/<int:number>", views.invoice),
    path("async/<int:number>", views.invoice_async),
    path("deposit/<int:amount>", deposit_alone),
    path("nested/<int:amount>", deposit),
]
