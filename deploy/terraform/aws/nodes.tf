data "aws_ssm_parameter" "image" {
  name = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64"
}

# A disk outlives its instance: a new instance is the same node.
resource "aws_ebs_volume" "data" {
  for_each          = local.nodes
  availability_zone = each.value.zone
  type              = "gp3"
  size              = var.disk_gib
  encrypted         = true
  final_snapshot    = true
  tags              = { Name = "${var.name}-${each.key}" }
}

resource "aws_instance" "node" {
  for_each               = local.nodes
  ami                    = data.aws_ssm_parameter.image.insecure_value
  instance_type          = var.instance_type
  subnet_id              = aws_subnet.node[each.key].id
  private_ip             = each.value.ip
  vpc_security_group_ids = [aws_security_group.node.id]
  iam_instance_profile   = aws_iam_instance_profile.node[each.key].name
  tags                   = { Name = "${var.name}-${each.key}" }

  user_data = "#cloud-config\n${yamlencode({
    write_files = [
      { path = "/usr/local/sbin/duramen-install", permissions = "0755", content = file("${path.module}/install") },
      {
        path    = "/etc/systemd/system/duramen.service"
        content = replace(file("${path.module}/../../systemd/duramen.service"), "node.toml", "node.yaml")
      },
    ]
    runcmd = [[
      "/usr/local/sbin/duramen-install",
      data.aws_region.current.region, aws_s3_bucket.files.id, each.key, aws_ebs_volume.data[each.key].id,
    ]]
  })}"

  metadata_options {
    http_tokens = "required"
  }

  root_block_device {
    encrypted = true
  }

  lifecycle {
    # Each of these would stop all three nodes at once. They apply when you replace an instance.
    ignore_changes = [ami, instance_type, user_data]
  }

  depends_on = [aws_s3_object.program, aws_s3_object.file, aws_iam_role_policy.node, aws_route53_record.this]
}

resource "aws_volume_attachment" "data" {
  for_each                       = local.nodes
  device_name                    = "/dev/sdf"
  instance_id                    = aws_instance.node[each.key].id
  volume_id                      = aws_ebs_volume.data[each.key].id
  stop_instance_before_detaching = true
}
