output "addr" {
  description = "For DURAMEN_ADDR."
  value       = join(",", [for node in local.nodes : "${node.host}:8400"])
}

output "bootstrap_servers" {
  description = "For Kafka's clients."
  value       = join(",", [for node in local.nodes : "${node.host}:9092"])
}

output "instances" {
  description = "The instance of each node."
  value       = { for name, instance in aws_instance.node : name => instance.id }
}

output "network" {
  description = "What you need to place clients in the VPC, or to peer it with theirs."
  value = {
    vpc_id         = aws_vpc.this.id
    subnet_ids     = [for subnet in aws_subnet.node : subnet.id]
    route_table_id = aws_vpc.this.main_route_table_id
    dns_zone_id    = aws_route53_zone.this.zone_id
  }
}

output "clients" {
  description = "The files of each client's DURAMEN_TLS_DIR."
  sensitive   = true
  value = {
    for name in var.clients : name => {
      "ca.pem"         = tls_self_signed_cert.ca.cert_pem
      "client.pem"     = tls_locally_signed_cert.holder[name].cert_pem
      "client-key.pem" = tls_private_key.holder[name].private_key_pem_pkcs8
    }
  }
}
