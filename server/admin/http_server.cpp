// SPDX-License-Identifier: Apache-2.0
#include "server/admin/http_server.hpp"

#include <fcntl.h>
#include <microhttpd.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <string_view>
#include <vector>

#include "base/host_limits.hpp"
#include "runtime/io/endpoint.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

using SteadyClock = std::chrono::steady_clock;

constexpr auto connection_timeout = std::chrono::seconds(2);
/// While all connections are in use, a client has only this long to send its request. Time spent in the listen queue
/// counts.
constexpr unsigned crowded_timeout_ms = 500;
constexpr unsigned max_http_connections = 64;
constexpr std::size_t max_body_bytes = 4096;

/// Returns how many connections to serve at once. The result depends on the host's limits, because each connection
/// takes two descriptors and a thread.
unsigned http_connection_limit() {
  const HostLimits& host = host_limits();
  return static_cast<unsigned>(
      std::clamp<std::uint64_t>(std::min(host.open_files, host.threads) / 16, 4, max_http_connections));
}

/// Returns the address of a socket's peer, or an empty string if the peer is on this host.
std::string remote_host_of(int socket) {
  const auto [local, remote] = io::endpoints_of(socket);
  if (remote.port == 0) return "unknown";  // The connection was reset. Its request must not count as local.
  return is_loopback(remote) || remote.host == local.host ? "" : remote.host;
}

/// Removes and returns the text up to the first `separator`, which is dropped.
std::string_view take_until(std::string_view& text, char separator) {
  const std::string_view taken = text.substr(0, text.find(separator));
  text.remove_prefix(std::min(taken.size() + 1, text.size()));
  return taken;
}

std::string url_decode(std::string_view encoded) {
  std::string text(encoded);
  std::ranges::replace(text, '+', ' ');
  text.resize(MHD_http_unescape(text.data()));
  return text;
}

HttpParameters form_parameters(MHD_Connection* connection, std::string_view body) {
  const char* const type = MHD_lookup_connection_value(connection, MHD_HEADER_KIND, MHD_HTTP_HEADER_CONTENT_TYPE);
  if (type == nullptr || !std::string_view(type).starts_with(MHD_HTTP_POST_ENCODING_FORM_URLENCODED)) return {};
  HttpParameters parameters;
  while (!body.empty()) {
    std::string_view field = take_until(body, '&');
    const std::string_view name = take_until(field, '=');
    if (!name.empty()) parameters.emplace(url_decode(name), url_decode(field));
  }
  return parameters;
}

HttpParameters query_parameters(MHD_Connection* connection) {
  const MHD_KeyValueIteratorN add = [](void* into, MHD_ValueKind, const char* name, std::size_t name_bytes,
                                       const char* value, std::size_t value_bytes) {
    if (name_bytes != 0)
      static_cast<HttpParameters*>(into)->emplace(std::string(name, name_bytes),
                                                  std::string(value, value + value_bytes));
    return MHD_YES;
  };
  HttpParameters parameters;
  MHD_get_connection_values_n(connection, MHD_GET_ARGUMENT_KIND, add, &parameters);
  return parameters;
}

HttpRequest read_request(MHD_Connection* connection, const char* method, const char* path, std::string_view body) {
  const auto header = [&](const char* name) { return MHD_lookup_connection_value(connection, MHD_HEADER_KIND, name); };
  HttpRequest request{method, path, query_parameters(connection), form_parameters(connection, body)};
  if (const char* const host = header("Host")) request.host = host;
  if (const char* const authorization = header("Authorization")) request.authorization = authorization;
  request.has_origin = header("Origin") != nullptr;
  const int socket = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
  request.is_local = remote_host_of(socket).empty();
  request.is_encrypted = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_PROTOCOL) != nullptr;
  return request;
}

MHD_Result send_response(MHD_Connection* connection, HttpResponse response) {
  MHD_Response* const reply =
      MHD_create_response_from_buffer(response.body.size(), response.body.data(), MHD_RESPMEM_MUST_COPY);
  if (reply == nullptr) return MHD_NO;
  MHD_add_response_header(reply, MHD_HTTP_HEADER_CONTENT_TYPE, response.content_type);
  MHD_add_response_header(reply, MHD_HTTP_HEADER_CONNECTION, "close");
  // Allow a page from this server to load scripts and data only from this server.
  MHD_add_response_header(reply, "Content-Security-Policy",
                          "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'");
  MHD_add_response_header(reply, "X-Content-Type-Options", "nosniff");
  MHD_add_response_header(reply, MHD_HTTP_HEADER_CACHE_CONTROL, "no-store");
  if (response.location != nullptr) MHD_add_response_header(reply, MHD_HTTP_HEADER_LOCATION, response.location);
  if (response.status == 401) MHD_add_response_header(reply, MHD_HTTP_HEADER_WWW_AUTHENTICATE, "Bearer");
  const MHD_Result queued = MHD_queue_response(connection, response.status, reply);
  MHD_destroy_response(reply);
  return queued;
}

/// Called after the headers, for each chunk of the body, and at the end of the request. `*state` holds the body.
MHD_Result on_http_request(void* handler, MHD_Connection* connection, const char* path, const char* method,
                           const char* /*version*/, const char* chunk, std::size_t* chunk_bytes, void** state) try {
  if (*state == nullptr) {
    *state = new std::string;
    return MHD_YES;
  }
  std::string& body = *static_cast<std::string*>(*state);
  if (const std::size_t bytes = std::exchange(*chunk_bytes, 0); bytes != 0) {
    body.append(chunk, std::min(bytes, max_body_bytes + 1 - body.size()));
    return MHD_YES;
  }
  if (body.size() > max_body_bytes) return send_response(connection, {413});
  const HttpRequest request = read_request(connection, method, path, body);
  return send_response(connection, (*static_cast<const HttpServer::Handler*>(handler))(request));
} catch (...) {
  return send_response(connection, {500});
}

void on_http_request_end(void*, MHD_Connection*, void** state, MHD_RequestTerminationCode) {
  delete static_cast<std::string*>(std::exchange(*state, nullptr));
}

/// Accepts connections and limits their number and lifetime. libmicrohttpd cannot do this: its timeout restarts with
/// every byte received, and it drops excess connections instead of queueing them.
///
/// libmicrohttpd gets a duplicate of each socket descriptor, so that it and this class can close theirs independently.
class HttpAcceptor {
 public:
  using DaemonChoice = std::function<std::shared_ptr<MHD_Daemon>(char first_byte)>;

  HttpAcceptor(int listener, DaemonChoice daemon_for) : listener_(listener), daemon_for_(std::move(daemon_for)) {}

  /// Runs until the listener is shut down.
  void run() {
    for (;;) {
      if (is_full()) end_slowest_request();
      // Sockets with an event mask of 0 are watched only for a hangup or an error, which poll(2) always reports.
      std::vector<pollfd> polled;
      for (const Accepted& connection : open_)
        polled.push_back({connection.socket.get(), static_cast<short>(connection.server ? 0 : POLLIN), 0});
      polled.push_back({listener_, static_cast<short>(is_full() ? 0 : POLLIN), 0});
      if (::poll(polled.data(), polled.size(), timeout_ms()) < 0) continue;
      if ((polled.back().revents & POLLHUP) != 0) return;
      for (std::size_t i = open_.size(); i-- > 0;) {
        if (polled[i].revents == 0 && SteadyClock::now() < open_[i].deadline) continue;
        if (polled[i].revents == POLLIN && hand_over(open_[i])) continue;
        ::shutdown(open_[i].socket.get(), SHUT_RDWR);
        open_.erase(open_.begin() + static_cast<std::ptrdiff_t>(i));
      }
      if (polled.back().revents != 0) accept_one();
    }
  }

 private:
  struct Accepted {
    Descriptor socket;
    SteadyClock::time_point deadline;
    std::string remote_host;
    std::shared_ptr<MHD_Daemon> server = {};  ///< Null until the first byte arrives.
    bool is_reading = true;
  };

  bool is_full() const { return open_.size() >= http_connection_limit(); }

  /// Stops reading from the oldest connection that has exceeded crowded_timeout_ms, to make room for a waiting client.
  /// If the request on that connection is already complete, its client still gets the response.
  void end_slowest_request() {
    for (Accepted& connection : open_) {
      tcp_info info{};
      socklen_t bytes = sizeof info;
      if (connection.is_reading) ::getsockopt(connection.socket.get(), IPPROTO_TCP, TCP_INFO, &info, &bytes);
      // Use tcpi_last_data_sent as the connection's age: until the server sends data, it counts from the TCP handshake.
      if (info.tcpi_last_data_sent < crowded_timeout_ms) continue;
      connection.is_reading = false;
      ::shutdown(connection.socket.get(), SHUT_RD);
      return;
    }
  }

  int timeout_ms() const {
    if (open_.empty()) return -1;
    if (is_full()) return 10;
    const auto left = std::chrono::ceil<std::chrono::milliseconds>(open_.front().deadline - SteadyClock::now());
    return std::max(0, static_cast<int>(left.count()));
  }

  bool exceeds_share(const std::string& remote_host) const {
    const std::ptrdiff_t quarter = http_connection_limit() / 4;
    const auto from = [&](const std::string& host) { return std::ranges::count(open_, host, &Accepted::remote_host); };
    return !remote_host.empty() && (from(remote_host) >= quarter || std::ssize(open_) - from("") >= 3 * quarter);
  }

  void accept_one() {
    Descriptor accepted(::accept4(listener_, nullptr, nullptr, SOCK_CLOEXEC));
    if (!accepted.is_open()) {
      if (!io::is_accept_retryable(errno)) std::this_thread::sleep_for(std::chrono::nanoseconds(io::accept_pause_ns));
    } else if (std::string host = remote_host_of(accepted.get()); !exceeds_share(host)) {
      open_.push_back({std::move(accepted), SteadyClock::now() + connection_timeout, std::move(host)});
    }
  }

  /// Passes a readable connection to libmicrohttpd. Returns false if the connection must be closed instead.
  bool hand_over(Accepted& connection) {
    const int socket = connection.socket.get();
    sockaddr_storage storage{};
    auto* const peer = reinterpret_cast<sockaddr*>(&storage);
    socklen_t peer_bytes = sizeof storage;
    char first_byte = 0;
    if (::recv(socket, &first_byte, 1, MSG_PEEK | MSG_DONTWAIT) != 1) return false;
    connection.server = daemon_for_(first_byte);
    if (!connection.server || ::getpeername(socket, peer, &peer_bytes) != 0) return false;
    const int duplicate = ::fcntl(socket, F_DUPFD_CLOEXEC, 0);  // libmicrohttpd closes it, even after an error.
    return duplicate >= 0 && MHD_add_connection(connection.server.get(), duplicate, peer, peer_bytes) == MHD_YES;
  }

  int listener_;
  DaemonChoice daemon_for_;
  std::vector<Accepted> open_;  // Oldest first.
};

template <class... Options>
std::shared_ptr<MHD_Daemon> start_daemon(HttpServer::Handler& handler, unsigned flags, Options... options) {
  flags |= MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_THREAD_PER_CONNECTION | MHD_USE_NO_LISTEN_SOCKET | MHD_USE_ITC;
  // Give libmicrohttpd a higher connection limit than HttpAcceptor's, because libmicrohttpd counts a closed connection
  // until its thread exits.
  return {MHD_start_daemon(flags, 0, nullptr, nullptr, on_http_request, &handler, MHD_OPTION_NOTIFY_COMPLETED,
                           on_http_request_end, nullptr, MHD_OPTION_CONNECTION_LIMIT, 4 * http_connection_limit(),
                           MHD_OPTION_THREAD_STACK_SIZE, std::size_t{2} << 20, options..., MHD_OPTION_END),
          MHD_stop_daemon};
}

}  // namespace

Result<std::unique_ptr<HttpServer>> HttpServer::start(Descriptor listener, Handler handler) {
  ::fcntl(listener.get(), F_SETFL, O_NONBLOCK);
  std::unique_ptr<HttpServer> server(new HttpServer(std::move(listener), std::move(handler)));
  server->plain_ = start_daemon(server->handler_, 0);
  if (server->plain_ == nullptr)
    return fail(ErrorCode::io, "cannot start the HTTP server; check the limits on threads and open files");
  server->acceptor_ =
      std::thread(&HttpAcceptor::run,
                  HttpAcceptor(server->listener_.get(), std::bind_front(&HttpServer::daemon_for, server.get())));
  return server;
}

HttpServer::~HttpServer() {
  ::shutdown(listener_.get(), SHUT_RDWR);
  if (acceptor_.joinable()) acceptor_.join();
}

Result<void> HttpServer::set_certificate(const std::string& chain, const std::string& key) {
  auto replacement =
      start_daemon(handler_, MHD_USE_TLS, MHD_OPTION_HTTPS_MEM_CERT, chain.c_str(), MHD_OPTION_HTTPS_MEM_KEY,
                   key.c_str(), MHD_OPTION_HTTPS_PRIORITIES, "NORMAL:-VERS-ALL:+VERS-TLS1.3");
  if (replacement == nullptr)
    return fail(ErrorCode::usage, "cannot start the HTTPS server; check the certificate and its key");
  const std::lock_guard lock(mutex_);
  tls_.swap(replacement);  // The previous daemon stops when its last connection closes.
  return {};
}

std::shared_ptr<MHD_Daemon> HttpServer::daemon_for(char first_byte) {
  constexpr char tls_handshake = 22;  // RFC 8446, section 5.1.
  const std::lock_guard lock(mutex_);
  return first_byte == tls_handshake ? tls_ : plain_;
}

}  // namespace lockstep
