// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The blocking HTTP/1.1 server and client of the admin port. Boost.Beast parses the messages, and the client library's
/// socket provides TLS 1.3. A connection carries one request, which a challenge may precede. Neither side raises
/// SIGPIPE.

#include <chrono>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <stop_token>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "runtime/io/network.hpp"
#include "runtime/io/tls/tls_credentials.hpp"

namespace lockstep {

/// Decoded names and values. A name may occur with several values.
using HttpParameters = std::set<std::pair<std::string, std::string>>;

struct HttpRequest {
  std::string method;
  std::string path;
  HttpParameters query;
  HttpParameters form;             ///< From an application/x-www-form-urlencoded body.
  std::string host = {};           ///< The Host header, or empty.
  std::string authorization = {};  ///< The Authorization header, or empty.
  bool has_origin = false;         ///< The request has an Origin header, as sent on behalf of a web page.
  bool is_local = false;           ///< The client is on this host.
  bool is_encrypted = false;
  std::string address = {};  ///< The client's IP address.
  std::string binding = {};  ///< See channel_binding().
};

struct HttpResponse {
  unsigned status = 200;
  std::string body = {};
  const char* content_type = "text/plain";
  const char* location = nullptr;  ///< The target of a redirect.
  bool is_for_operator = false;    ///< The request had a valid token, so strangers cannot interrupt the response.
  bool keeps_connection = false;   ///< One more request may follow, within the time limit of the first.
};

struct HttpTimeouts {
  std::chrono::milliseconds connection{2000};  ///< The time for the request and its handler.
  /// While all connections are in use, a stranger may be evicted after this time. Time spent in the listen queue
  /// counts.
  std::chrono::milliseconds crowded{200};
  std::chrono::milliseconds response{10'000};  ///< The time for each 4 KiB of the response.
};

/// Tolerates slow and idle clients. Each connection gets its own thread and a limited time. Up to 64 connections
/// are served at once. A further one evicts a stranger by the rules of connection_slots.hpp, and waits in the listen
/// queue until that is possible. A header larger than 32 KiB results in status 431, and a body larger than 4 KiB in
/// status 413.
class HttpServer {
 public:
  /// Called concurrently, on one thread per connection, and may block. An exception results in status 500.
  using Handler = std::function<HttpResponse(const HttpRequest&)>;

  [[nodiscard]] static Result<std::unique_ptr<HttpServer>> start(Descriptor listener, Handler handler,
                                                                 HttpTimeouts timeouts = {});
  /// Closes all connections. Waits for running handlers, but not for clients.
  ~HttpServer();
  /// Returns a descriptor that keeps the port open after this server has ended.
  [[nodiscard]] Descriptor copy_listener() const;

  /// Accepts TLS as well as plain HTTP on new connections. Thread-safe.
  void set_certificate(const io::TlsCredentials& credentials);

 private:
  class Acceptor;
  class Connection;

  HttpServer(Descriptor listener, Handler handler, HttpTimeouts timeouts)
      : listener_(std::move(listener)), handler_(std::move(handler)), timeouts_(timeouts) {}
  [[nodiscard]] std::shared_ptr<ssl_ctx_st> tls_context();

  Descriptor listener_;
  Descriptor stop_;  // An eventfd that ends the acceptor.
  Handler handler_;
  const HttpTimeouts timeouts_;
  std::mutex mutex_;  // Guards tls_.
  std::shared_ptr<ssl_ctx_st> tls_;
  std::thread acceptor_;
};

/// A GET request without a token, which precedes a call on its connection.
struct HttpChallenge {
  std::string target;
  /// The call is sent only if this function succeeds. `binding` is the connection's channel_binding().
  std::function<Result<void>(const HttpResponse&, std::string_view binding)> check;
};

/// A request without a body.
struct HttpCall {
  io::Endpoint to;
  bool uses_tls = false;
  std::string ca_file = {};  ///< The CAs that verify the server's certificate. If empty, the system's CAs are trusted.
  std::string_view method = "GET";
  std::string target = {};  ///< The path and the query.
  std::string token = {};   ///< The bearer token, or empty.
  int timeout_ms = 0;       ///< Applies to connecting, to the first 4 KiB of the exchange, and to each later 4 KiB.
  std::optional<HttpChallenge> challenge = {};
};

/// Returns the status and the body of the response, which may have up to 256 MiB. Fails with ErrorCode::usage unless
/// the server's certificate is valid for `call.to`. Passes on the error of a challenge. Any other failure is
/// ErrorCode::incomplete. Thread-safe.
[[nodiscard]] Result<HttpResponse> send_http_call(const HttpCall& call);

/// Returns the body at an HTTPS URL, such as an identity provider's keys. Requires TLS 1.2 or later, a certificate that
/// the system's CAs verify, and status 200. Fails after 10 s or 1 MiB, and soon after `stop` is requested. Thread-safe.
[[nodiscard]] Result<std::string> download_https(const std::string& url, const std::stop_token& stop);

/// Percent-encodes all bytes except ASCII letters, digits and those in `kept` (RFC 3986, section 2.1).
[[nodiscard]] std::string url_encode(std::string_view text, std::string_view kept);

}  // namespace lockstep
