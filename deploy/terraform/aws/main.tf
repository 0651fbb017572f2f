# Three nodes in three zones of a private network. See docs/operate/aws.md.
terraform {
  required_version = ">= 1.7"
  required_providers {
    aws    = { source = "hashicorp/aws", version = "~> 6.0" }
    random = { source = "hashicorp/random", version = "~> 3.6" }
    tls    = { source = "hashicorp/tls", version = "~> 4.0" }
  }
}

data "aws_region" "current" {}

locals {
  nodes = {
    for index, zone in var.zones : "n${index + 1}" => {
      zone = zone
      host = "n${index + 1}.${var.domain}"
      cidr = cidrsubnet(var.cidr, 2, index)
      # AWS reserves the first four addresses of a subnet.
      ip = cidrhost(cidrsubnet(var.cidr, 2, index), 10)
    }
  }
}
