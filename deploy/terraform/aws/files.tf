# Nodes fetch their files from a bucket, each only its own. User data would show keys to all who may describe instances.
locals {
  admin = coalesce(var.admin, "root")

  settings = {
    for name, node in local.nodes : name => {
      node    = { name = name, labels = ["rack=${node.zone}"] }
      rpc     = { addr = "0.0.0.0:8400" }
      http    = { addr = "0.0.0.0:8080" }
      kafka   = { addr = "0.0.0.0:9092", advertised_addr = "${node.host}:9092" }
      tls     = { dir = "/etc/duramen" }
      access  = local.access
      cluster = merge(local.cluster, { advertise_rpc = "${node.host}:8400", founders = keys(local.nodes) })
      gossip = {
        addr = "${node.ip}:8401"
        join = [for other in local.nodes : "${other.ip}:8401"]
        key  = random_bytes.gossip_key.base64
      }
    }
  }

  cluster = { first_deletion_grace = try(var.settings.cluster.first_deletion_grace, "24h") }

  # As `duramen cluster init` writes it. The user's own super users are kept.
  access = {
    enabled     = true
    first_admin = local.admin
    admins      = distinct(concat([local.admin], try(var.settings.access.admins, [])))
  }

  files = merge([
    for name, own in local.settings : {
      "${name}/ca.pem"       = tls_self_signed_cert.ca.cert_pem
      "${name}/node.pem"     = tls_locally_signed_cert.holder["peer/${name}"].cert_pem
      "${name}/node-key.pem" = tls_private_key.holder["peer/${name}"].private_key_pem_pkcs8
      "${name}/node.yaml" = yamlencode(merge(
        var.settings,
        { data_dir = "/var/lib/duramen" }, # as in the unit, for commands that read only this file
        { for section, values in own : section => merge(try(var.settings[section], {}), values) },
      ))
    }
  ]...)
}

# New buckets are private and encrypted by default.
resource "aws_s3_bucket" "files" {
  bucket_prefix = "${var.name}-"
}

resource "aws_s3_object" "program" {
  bucket      = aws_s3_bucket.files.id
  key         = "duramen"
  source      = var.program
  source_hash = filesha256(var.program)
}

resource "aws_s3_object" "file" {
  for_each = local.files
  bucket   = aws_s3_bucket.files.id
  key      = each.key
  content  = each.value

  lifecycle {
    # Otherwise a routine replacement of an instance would lock out the clients of a cluster that has no ACLs yet.
    precondition {
      condition     = var.admin != null || var.clients == toset(["root"])
      error_message = "Only one client has full access. Name it in the variable `admin`. In a running cluster, add ACLs for the others before you replace an instance (docs/operate/aws.md)."
    }
    precondition {
      condition     = var.admin == null || contains(var.clients, local.admin)
      error_message = "The administrator would have no certificate. Add its name to the variable `clients`."
    }
  }
}

resource "aws_iam_role" "node" {
  for_each    = local.nodes
  name_prefix = "${var.name}-${each.key}-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy" "node" {
  for_each = local.nodes
  role     = aws_iam_role.node[each.key].id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = "s3:GetObject"
      Resource = [for key in ["duramen", "${each.key}/*"] : "${aws_s3_bucket.files.arn}/${key}"]
    }]
  })
}

resource "aws_iam_instance_profile" "node" {
  for_each    = local.nodes
  name_prefix = "${var.name}-${each.key}-"
  role        = aws_iam_role.node[each.key].name
}
