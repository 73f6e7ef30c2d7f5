<template>
  <h1>Hello, {{ $route.query.name }}</h1>
</template>
