// SPDX-License-Identifier: Apache-2.0
#include "server/admin/http_server.hpp"

#include <fcntl.h>
#include <microhttpd.h>
#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <string_view>
#include <vector>

#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

using SteadyClock = std::chrono::steady_clock;

constexpr auto connection_timeout = std::chrono::seconds(2);
constexpr unsigned max_http_connections = 64;
constexpr std::size_t max_body_bytes = 4096;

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

MHD_Result send_response(MHD_Connection* connection, HttpResponse response) {
  MHD_Response* const reply =
      MHD_create_response_from_buffer(response.body.size(), response.body.data(), MHD_RESPMEM_MUST_COPY);
  if (reply == nullptr) return MHD_NO;
  MHD_add_response_header(reply, MHD_HTTP_HEADER_CONTENT_TYPE, response.content_type);
  MHD_add_response_header(reply, MHD_HTTP_HEADER_CONNECTION, "close");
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
  const HttpRequest request{method, path, query_parameters(connection), form_parameters(connection, body)};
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
  HttpAcceptor(int listener, MHD_Daemon* server) : listener_(listener), daemon_(server) {}

  /// Runs until the listener is shut down.
  void run() {
    for (;;) {
      std::vector<pollfd> polled;  // poll(2) reports a hangup even if no events are requested.
      for (const Accepted& connection : open_) polled.push_back({connection.socket.get(), 0, 0});
      polled.push_back({listener_, static_cast<short>(open_.size() < max_http_connections ? POLLIN : 0), 0});
      if (::poll(polled.data(), polled.size(), timeout_ms()) < 0) continue;
      if ((polled.back().revents & POLLHUP) != 0) return;
      for (std::size_t i = open_.size(); i-- > 0;) {
        if (polled[i].revents == 0 && SteadyClock::now() < open_[i].deadline) continue;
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
  };

  int timeout_ms() const {
    if (open_.empty()) return -1;
    const auto left = std::chrono::ceil<std::chrono::milliseconds>(open_.front().deadline - SteadyClock::now());
    return std::max(0, static_cast<int>(left.count()));
  }

  void accept_one() {
    sockaddr_storage storage{};
    auto* const peer = reinterpret_cast<sockaddr*>(&storage);
    socklen_t peer_bytes = sizeof storage;
    Descriptor accepted(::accept4(listener_, peer, &peer_bytes, SOCK_CLOEXEC));
    const int duplicate = accepted.is_open() ? ::fcntl(accepted.get(), F_DUPFD_CLOEXEC, 0) : -1;
    if (duplicate < 0) {
      if (!io::is_accept_retryable(errno)) std::this_thread::sleep_for(std::chrono::nanoseconds(io::accept_pause_ns));
    } else if (MHD_add_connection(daemon_, duplicate, peer, peer_bytes) == MHD_YES) {  // MHD closes `duplicate`.
      open_.push_back({std::move(accepted), SteadyClock::now() + connection_timeout});
    }
  }

  int listener_;
  MHD_Daemon* daemon_;
  std::vector<Accepted> open_;  // Oldest first.
};

}  // namespace

Result<std::unique_ptr<HttpServer>> HttpServer::start(Descriptor listener, Handler handler) {
  ::fcntl(listener.get(), F_SETFL, O_NONBLOCK);
  std::unique_ptr<HttpServer> server(new HttpServer(std::move(listener), std::move(handler)));
  constexpr unsigned flags =
      MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_THREAD_PER_CONNECTION | MHD_USE_NO_LISTEN_SOCKET | MHD_USE_ITC;
  // libmicrohttpd gets a higher connection limit than ours: it counts closed connections until their threads exit.
  server->daemon_ = MHD_start_daemon(flags, 0, nullptr, nullptr, on_http_request, &server->handler_,
                                     MHD_OPTION_NOTIFY_COMPLETED, on_http_request_end, nullptr,
                                     MHD_OPTION_CONNECTION_LIMIT, 4 * max_http_connections, MHD_OPTION_END);
  if (server->daemon_ == nullptr)
    return fail(ErrorCode::io, "cannot start the HTTP server; check the limits on threads and open files");
  server->acceptor_ = std::thread(&HttpAcceptor::run, HttpAcceptor(server->listener_.get(), server->daemon_));
  return server;
}

HttpServer::~HttpServer() {
  ::shutdown(listener_.get(), SHUT_RDWR);
  if (acceptor_.joinable()) acceptor_.join();
  if (daemon_ != nullptr) MHD_stop_daemon(daemon_);
}

}  // namespace lockstep
