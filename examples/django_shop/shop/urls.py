from django.urls import path

from .views import Orders

urlpatterns = [path("orders/<slug:customer>", Orders.as_view())]
