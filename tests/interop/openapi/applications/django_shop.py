"""A Django REST framework application with drf-spectacular and django-filter. It stores nothing."""

# Django declares options as mutable class attributes.
# ruff: noqa: RUF012

from django.conf import settings
from django.core.wsgi import get_wsgi_application

settings.configure(
    SECRET_KEY="for-this-test",
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["rest_framework", "django_filters", "drf_spectacular"],
    MIDDLEWARE=["django.middleware.common.CommonMiddleware"],
    REST_FRAMEWORK={
        "DEFAULT_SCHEMA_CLASS": "drf_spectacular.openapi.AutoSchema",
        "DEFAULT_AUTHENTICATION_CLASSES": [],
        "DEFAULT_PARSER_CLASSES": ["rest_framework.parsers.JSONParser"],
        "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"],
        "UNAUTHENTICATED_USER": None,
    },
    SPECTACULAR_SETTINGS={
        "TITLE": "Shop",
        "COMPONENT_SPLIT_REQUEST": True,
        "SERVE_INCLUDE_SCHEMA": False,
        "SERVE_AUTHENTICATION": [],
    },
)
app = get_wsgi_application()

# These imports need the settings.
import django_filters
from django.db import models
from django.urls import path
from drf_spectacular.utils import extend_schema, extend_schema_view
from drf_spectacular.views import SpectacularJSONAPIView
from rest_framework import generics, pagination, parsers, serializers
from rest_framework.response import Response


class Tea(models.Model):
    name = models.CharField(max_length=40)
    color = models.CharField(max_length=10, choices=[("green", "Green"), ("black", "Black")])
    grams = models.IntegerField()
    price = models.DecimalField(max_digits=6, decimal_places=2)
    organic = models.BooleanField()
    added = models.DateTimeField()

    class Meta:
        app_label = "shop"


class TeaSerializer(serializers.ModelSerializer):
    class Meta:
        model = Tea
        fields = "__all__"


class TeaFilter(django_filters.FilterSet):
    ordering = django_filters.OrderingFilter(fields=["name", "price"])

    class Meta:
        model = Tea
        fields = {
            "name": ["icontains"],
            "color": ["exact"],
            "grams": ["exact", "in"],
            "price": ["gte"],
            "organic": ["exact"],
            "added": ["gte"],
        }


class Pages(pagination.LimitOffsetPagination):
    default_limit = 10


@extend_schema_view(get=extend_schema(operation_id="list_teas"))
class Teas(generics.ListAPIView):
    queryset = Tea.objects.none()
    serializer_class = TeaSerializer
    filter_backends = [django_filters.rest_framework.DjangoFilterBackend]
    filterset_class = TeaFilter
    pagination_class = Pages


class LineSerializer(serializers.Serializer):
    tea = serializers.SlugField()
    grams = serializers.IntegerField(min_value=1)


class OrderSerializer(serializers.Serializer):
    number = serializers.IntegerField(read_only=True, default=7)
    name = serializers.CharField(max_length=40)
    id = serializers.UUIDField(required=False)
    email = serializers.EmailField(required=False, allow_blank=True)
    homepage = serializers.URLField(required=False, allow_blank=True)
    address = serializers.IPAddressField(required=False)
    day = serializers.DateField(required=False, allow_null=True)
    placed = serializers.DateTimeField(required=False)
    opens = serializers.TimeField(required=False)
    steep = serializers.DurationField(required=False)
    price = serializers.DecimalField(max_digits=6, decimal_places=2, required=False)
    size = serializers.ChoiceField(["small", "large"], required=False, allow_blank=True, allow_null=True)
    lines = LineSerializer(many=True, required=False)
    labels = serializers.JSONField(required=False)

    def validate_name(self, name):
        if name == "Nobody":
            raise serializers.ValidationError("There is no such customer.")
        return name


class ReviewSerializer(serializers.Serializer):
    stars = serializers.IntegerField()
    cups = serializers.IntegerField(required=False)
    text = serializers.CharField(required=False, allow_blank=True)


class PhotoSerializer(serializers.Serializer):
    photo = serializers.FileField(write_only=True)
    width = serializers.IntegerField()
    public = serializers.BooleanField(required=False)


class Echo(generics.CreateAPIView):
    def perform_create(self, serializer):
        pass


@extend_schema_view(post=extend_schema(operation_id="create_order"))
class Orders(Echo):
    serializer_class = OrderSerializer


@extend_schema_view(post=extend_schema(operation_id="create_review"))
class Reviews(Echo):
    serializer_class = ReviewSerializer
    parser_classes = [parsers.FormParser]


@extend_schema_view(post=extend_schema(operation_id="upload_photo"))
class Photos(Echo):
    serializer_class = PhotoSerializer
    parser_classes = [parsers.MultiPartParser]


@extend_schema_view(get=extend_schema(operation_id="show_post", responses=dict))
class Posts(generics.GenericAPIView):
    def get(self, request, **variables):
        return Response(variables)


@extend_schema_view(get=extend_schema(operation_id="read_file", responses=dict))
class Files(Posts):
    pass


urlpatterns = [
    path("openapi.json", SpectacularJSONAPIView.as_view()),
    path("teas/", Teas.as_view()),
    path("orders/", Orders.as_view()),
    path("reviews/", Reviews.as_view()),
    path("photos/", Photos.as_view()),
    path("posts/<int:id>-<slug:slug>/", Posts.as_view()),
    path("files/<path:file_path>", Files.as_view()),
]
