{"kind": "List", "apiVersion": "v1", "items": []}
