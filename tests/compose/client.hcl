node_name  = "client"
retry_join = ["server"]

service {
  name = "db"
  port = 5432
}
