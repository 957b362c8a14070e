apiVersion: v2
name: shop
description: An application for the tests of undelete, with definitions, a webhook and a StatefulSet
version: 1.0.0
