from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from shop import models, views


def deposit(request, amount):
    models.deposit(1, amount)
    return HttpResponse("paid")


@transaction.non_atomic_requests
def deposit_alone(request, amount):
    return deposit(request, amount)


urlpatterns = [
    path("invoice/<int:number>", views.invoice),
    path("async/<int:number>", views.invoice_async),
    path("deposit/<int:amount>", deposit_alone),
    path("nested/<int:amount>", deposit),
]
