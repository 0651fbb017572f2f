locals {
  # By the name in their URI (docs/operate/security.md#certificates).
  holders = merge(
    { for name, node in local.nodes : "peer/${name}" => { hosts = [node.host, var.domain], uses = ["server_auth"] } },
    { for name in var.clients : name => { hosts = [], uses = [] } },
  )
}

resource "tls_private_key" "ca" {
  algorithm   = "ECDSA"
  ecdsa_curve = "P256"
}

resource "tls_self_signed_cert" "ca" {
  private_key_pem       = tls_private_key.ca.private_key_pem
  is_ca_certificate     = true
  validity_period_hours = 10 * 365 * 24
  allowed_uses          = ["cert_signing", "crl_signing"]
  subject {
    common_name = "${var.name} CA"
  }
}

resource "tls_private_key" "holder" {
  for_each    = local.holders
  algorithm   = "ECDSA"
  ecdsa_curve = "P256"
}

resource "tls_cert_request" "holder" {
  for_each        = local.holders
  private_key_pem = tls_private_key.holder[each.key].private_key_pem
  dns_names       = each.value.hosts
  uris            = ["duramen://${each.key}"]
  subject {
    common_name = basename(each.key)
  }
}

resource "tls_locally_signed_cert" "holder" {
  for_each              = local.holders
  cert_request_pem      = tls_cert_request.holder[each.key].cert_request_pem
  ca_private_key_pem    = tls_private_key.ca.private_key_pem
  ca_cert_pem           = tls_self_signed_cert.ca.cert_pem
  validity_period_hours = 365 * 24
  early_renewal_hours   = 60 * 24
  allowed_uses          = concat(["digital_signature", "client_auth"], each.value.uses)
}

resource "random_bytes" "gossip_key" {
  length = 32
}
