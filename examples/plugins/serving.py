"""What every plugin does: listen on a free port, print the address, and end with the node."""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from duramen.plugin.v1.plugin_pb2_grpc import PluginServicer, add_PluginServicer_to_server


def serve(plugin: PluginServicer) -> None:
    # The node limits the size of requests. gRPC's own limit of 4 MiB is lower.
    server = grpc.server(ThreadPoolExecutor(), options=[("grpc.max_receive_message_length", -1)])
    add_PluginServicer_to_server(plugin, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    print(f"127.0.0.1:{port}", flush=True)
    sys.stdin.read()  # returns when the node stops or dies
    server.stop(grace=1).wait()
