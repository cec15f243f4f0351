"""What Schemathesis cannot learn from the OpenAPI document."""

import schemathesis


@schemathesis.hook
def filter_case(context, case):
    # The body `null` counts as no body, because generated Go clients send it for that. A schema that allowed it would change the
    # signatures of generated clients. The tests of payments over HTTP check what it means.
    body = case.operation.definition.raw.get("requestBody")
    return not (case.body is None and body is not None and not body.get("required"))
