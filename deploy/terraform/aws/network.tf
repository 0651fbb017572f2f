# The network has no route to the internet. Nodes reach S3, and operators the nodes, through endpoints.
resource "aws_vpc" "this" {
  cidr_block           = var.cidr
  enable_dns_hostnames = true
  tags                 = { Name = var.name }
}

resource "aws_subnet" "node" {
  for_each          = local.nodes
  vpc_id            = aws_vpc.this.id
  availability_zone = each.value.zone
  cidr_block        = each.value.cidr
  tags              = { Name = "${var.name}-${each.key}" }
}

resource "aws_vpc_endpoint" "s3" {
  vpc_id          = aws_vpc.this.id
  service_name    = "com.amazonaws.${data.aws_region.current.region}.s3"
  route_table_ids = [aws_vpc.this.main_route_table_id]
}

resource "aws_ec2_instance_connect_endpoint" "ssh" {
  # The subnet of the instance, so that the endpoint comes later and cannot take its address.
  subnet_id          = aws_instance.node["n1"].subnet_id
  security_group_ids = [aws_security_group.ssh.id]
  preserve_client_ip = false
}

resource "aws_security_group" "ssh" {
  name_prefix = "${var.name}-ssh-"
  vpc_id      = aws_vpc.this.id

  egress {
    protocol    = "tcp"
    from_port   = 22
    to_port     = 22
    cidr_blocks = [var.cidr]
  }
}

resource "aws_security_group" "node" {
  name_prefix = "${var.name}-node-"
  vpc_id      = aws_vpc.this.id

  dynamic "ingress" {
    for_each = { gRPC = 8400, HTTP = 8080, Kafka = 9092 }
    content {
      description = ingress.key
      protocol    = "tcp"
      from_port   = ingress.value
      to_port     = ingress.value
      cidr_blocks = distinct(concat([var.cidr], var.client_cidrs))
    }
  }

  dynamic "ingress" {
    for_each = ["tcp", "udp"]
    content {
      description = "gossip"
      protocol    = ingress.value
      from_port   = 8401
      to_port     = 8401
      self        = true
    }
  }

  ingress {
    description     = "SSH"
    protocol        = "tcp"
    from_port       = 22
    to_port         = 22
    security_groups = [aws_security_group.ssh.id]
  }

  egress {
    description = "other nodes"
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    self        = true
  }

  egress {
    description     = "S3"
    protocol        = "tcp"
    from_port       = 443
    to_port         = 443
    prefix_list_ids = [aws_vpc_endpoint.s3.prefix_list_id]
  }
}

resource "aws_route53_zone" "this" {
  name = var.domain
  vpc {
    vpc_id = aws_vpc.this.id
  }
  lifecycle {
    # Keeps the VPCs of clients that are associated later.
    ignore_changes = [vpc]
  }
}

resource "aws_route53_record" "this" {
  for_each = merge(
    { for node in local.nodes : node.host => [node.ip] },
    { (var.domain) = [for node in local.nodes : node.ip] },
  )
  zone_id = aws_route53_zone.this.zone_id
  name    = each.key
  type    = "A"
  ttl     = 60
  records = each.value
}
