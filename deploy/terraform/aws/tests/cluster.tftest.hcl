# `terraform test`: AWS is a mock, so nothing is created there. Keys and certificates are real.
mock_provider "aws" {}

variables {
  zones    = ["eu-west-1a", "eu-west-1b", "eu-west-1c"]
  program  = "install" # any file
  settings = { log = { retention_age = "7d" }, kafka = { connections_max = 99 } }
}

run "two_nodes_in_one_zone_are_rejected" {
  command = plan
  variables {
    zones = ["eu-west-1a", "eu-west-1a", "eu-west-1b"]
  }
  expect_failures = [var.zones]
}

run "several_clients_need_an_admin" {
  command = plan
  variables {
    clients = ["root", "shop"]
  }
  expect_failures = [aws_s3_object.file]
}

run "the_admin_needs_a_certificate" {
  command = plan
  variables {
    admin = "ops"
  }
  expect_failures = [aws_s3_object.file]
}

run "root_is_the_default_admin" {
  command = plan
  variables {
    settings = { access = { admins = ["ops"] } }
  }
  assert {
    condition     = local.access.first_admin == "root" && join(",", local.access.admins) == "root,ops"
    error_message = "The super users are not root and those of the user's settings."
  }
  assert {
    condition     = local.cluster.first_deletion_grace == "24h"
    error_message = "A new cluster erases deleted topics at once."
  }
}

run "three_nodes" {
  variables {
    admin   = "root"
    clients = ["root", "shop"]
  }
  assert {
    condition     = [for disk in aws_ebs_volume.data : disk.availability_zone] == [for net in aws_subnet.node : net.availability_zone]
    error_message = "A disk is not in the zone of its node."
  }
  assert {
    condition     = keys(yamldecode(aws_s3_object.file["n2/node.yaml"].content).kafka) == ["addr", "advertised_addr", "connections_max"]
    error_message = "The user's settings and the module's are not merged."
  }
  assert {
    condition     = yamldecode(aws_instance.node["n2"].user_data).runcmd[0][4] == aws_ebs_volume.data["n2"].id
    error_message = "An instance does not mount its own disk."
  }
}
