"""greeter [NAME]: says hello."""

import grpc
from duramen.plugin.v1.plugin_pb2 import DocsRequest, DocsResponse, DoRequest, DoResponse
from duramen.plugin.v1.plugin_pb2_grpc import PluginServicer

from serving import serve


class Greeter(PluginServicer):
    def Do(self, request: DoRequest, context: grpc.ServicerContext) -> DoResponse:
        return DoResponse(text=f"Hello {' '.join(request.arguments) or 'there'}!")

    def Docs(self, request: DocsRequest, context: grpc.ServicerContext) -> DocsResponse:
        return DocsResponse(text=__doc__)


if __name__ == "__main__":
    serve(Greeter())
