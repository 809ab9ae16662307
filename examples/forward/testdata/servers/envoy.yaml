# Envoy's defaults apply: 504 after 15 s, round robin, no retries and no health checks.
static_resources:
  listeners:
    - address:
        socket_address: {address: "{{.Listen.Addr}}", port_value: {{.Listen.Port}} }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: service
                route_config:
                  virtual_hosts:
                    - name: service
                      domains: ["*"]
                      routes:
                        - {match: {prefix: /}, route: {cluster: service}}
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
    - name: service
      type: STATIC
      load_assignment:
        cluster_name: service
        endpoints:
          - lb_endpoints:
{{- range .Instances}}
              - endpoint:
                  address:
                    socket_address: {address: "{{.Addr}}", port_value: {{.Port}} }
{{- end}}
