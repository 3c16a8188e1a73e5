// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_server.hpp"

#include <fmt/format.h>
#include <httplib.h>
#include <sys/socket.h>

#include <chrono>
#include <thread>
#include <utility>

#include "server/admin/bounded_http_server.hpp"

namespace lockstep {

struct AdminServer::Server {
  BoundedHttpServer http;
  std::thread thread;
};

namespace {

void serve_cluster(BoundedHttpServer& http, ClusterHandler handler) {
  http.Get("/cluster", [handler](const httplib::Request&, httplib::Response& response) {
    response.set_content(handler("", {}), "application/json");
  });
  http.Post("/cluster/([a-z]+)",
            [handler = std::move(handler)](const httplib::Request& request, httplib::Response& response) {
              const std::map<std::string, std::string> parameters(request.params.begin(), request.params.end());
              if (parameters.size() != request.params.size()) {
                response.status = 400;
                response.set_content("duplicate parameter\n", "text/plain");
                return;
              }
              response.set_content(handler(request.matches[1], parameters), "application/json");
            });
}

}  // namespace

AdminServer::AdminServer() : server_(std::make_unique<Server>()) {}

Result<std::unique_ptr<AdminServer>> AdminServer::start(const io::Endpoint& at, AdminHandlers handlers) {
  std::unique_ptr<AdminServer> admin(new AdminServer);
  BoundedHttpServer& http = admin->server_->http;
  http.set_payload_max_length(4096);
  // Omit httplib's default SO_REUSEPORT, which would let two nodes silently share an admin address.
  http.set_socket_options([](socket_t socket) {
    const int yes = 1;
    setsockopt(socket, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
  });
  // Reject unsupported parameters so that callers do not assume they took effect. /metrics is exempt because a scraper
  // may send the same parameters to every target.
  http.set_pre_routing_handler([](const httplib::Request& request, httplib::Response& response) {
    const bool accepts_parameters =
        request.path == "/metrics" || (request.method == "POST" && request.path.starts_with("/cluster/"));
    if (request.params.empty() || accepts_parameters) return httplib::Server::HandlerResponse::Unhandled;
    response.status = 400;
    response.set_content(
        fmt::format("{} takes no parameters, but got '{}'\n", request.path, request.params.begin()->first),
        "text/plain");
    return httplib::Server::HandlerResponse::Handled;
  });
  const auto serve = [&http](const char* path, const char* type, std::function<std::string()> body) {
    http.Get(path, [type, body = std::move(body)](const httplib::Request&, httplib::Response& response) {
      response.set_content(body(), type);
    });
  };
  serve("/metrics", "text/plain; version=0.0.4", std::move(handlers.metrics));
  serve("/status", "application/json", std::move(handlers.status));
  serve("/hash", "application/json", std::move(handlers.hash));
  serve("/snapshot", "application/json", [snapshot = handlers.snapshot] { return snapshot(false); });
  http.Post("/snapshot",
            [snapshot = std::move(handlers.snapshot)](const httplib::Request&, httplib::Response& response) {
              response.set_content(snapshot(true), "application/json");
            });

  if (handlers.cluster) serve_cluster(http, std::move(handlers.cluster));

  int port = at.port;
  if (port == 0) {
    port = http.bind_to_any_port(at.host);
  } else if (!http.bind_to_port(at.host, port)) {
    port = -1;
  }
  if (port < 0)
    return fail(
        ErrorCode::busy,
        fmt::format(
            "admin: cannot listen on {}: the address is in use or not local; choose another with --admin HOST:PORT",
            at.text()));
  admin->endpoint_ = {at.host, static_cast<std::uint16_t>(port)};
  admin->server_->thread = std::thread([&http] { http.listen_after_bind(); });
  while (!http.is_running()) std::this_thread::yield();  // stop() has no effect until the server runs.
  return admin;
}

AdminServer::~AdminServer() {
  server_->http.stop_now();
  if (server_->thread.joinable()) server_->thread.join();
}

namespace {

template <class Ask>
Result<std::string> admin_request(const io::Endpoint& at, const std::string& path, int timeout_ms, Ask ask) {
  httplib::Client client(at.host, at.port);
  client.set_connection_timeout(std::chrono::milliseconds(timeout_ms));
  client.set_read_timeout(std::chrono::milliseconds(timeout_ms));
  const httplib::Result reply = ask(client);
  const auto reject = [&](const std::string& what) {
    return fail(ErrorCode::incomplete, fmt::format("{}: {}", at.text(), what));
  };
  if (reply.error() == httplib::Error::Connection || reply.error() == httplib::Error::ConnectionTimeout)
    return reject("cannot connect; check that the node is running and that this is its admin address");
  if (!reply)
    return reject(fmt::format("no reply to {} within {} ms ({}); check that this is an admin address", path, timeout_ms,
                              httplib::to_string(reply.error())));
  if (reply->status == 404 && path.starts_with("/cluster"))
    return reject("the node is not a cluster member, or this is not its admin address");
  if (reply->status != 200)
    return reject(fmt::format("{}: HTTP status {}; check that this is a lockstep admin address", path, reply->status));
  return reply->body;
}

}  // namespace

Result<std::string> admin_get(const io::Endpoint& at, const std::string& path, int timeout_ms) {
  return admin_request(at, path, timeout_ms, [&](httplib::Client& client) { return client.Get(path); });
}

Result<std::string> admin_post(const io::Endpoint& at, const std::string& path, int timeout_ms) {
  return admin_request(at, path, timeout_ms, [&](httplib::Client& client) { return client.Post(path); });
}

Result<io::Endpoint> parse_admin_address(const std::string& text) {
  constexpr std::string_view scheme = "http://";
  if (!text.starts_with(scheme)) return parse_endpoint(text);
  const std::size_t length = text.size() - scheme.size() - (text.ends_with('/') ? 1 : 0);
  return parse_endpoint(text.substr(scheme.size(), length));
}

}  // namespace lockstep
