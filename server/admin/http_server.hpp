// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A small HTTP server on libmicrohttpd that tolerates slow and idle clients. Each connection gets one request, its own
/// thread and two seconds in total. Up to 64 connections are served at once; others wait in the listen queue. A body
/// larger than 4 KiB results in status 413. The server never raises SIGPIPE.
///
/// Remote hosts together may use at most three quarters of the connections, and a single remote host one quarter.

#include <functional>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <thread>
#include <utility>

#include "base/descriptor.hpp"
#include "base/error.hpp"

struct MHD_Daemon;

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
};

struct HttpResponse {
  unsigned status = 200;
  std::string body = {};
  const char* content_type = "text/plain";
  const char* location = nullptr;  ///< The target of a redirect.
};

class HttpServer {
 public:
  /// Called concurrently, on one thread per connection, and may block. An exception results in status 500.
  using Handler = std::function<HttpResponse(const HttpRequest&)>;

  [[nodiscard]] static Result<std::unique_ptr<HttpServer>> start(Descriptor listener, Handler handler);
  /// Closes all connections. Waits for running handlers, but not for clients.
  ~HttpServer();

  /// Accepts TLS 1.3 as well as plain HTTP on new connections. The arguments are PEM text. If they are invalid, the
  /// previous certificate stays in use. Thread-safe.
  [[nodiscard]] Result<void> set_certificate(const std::string& chain, const std::string& key);

 private:
  HttpServer(Descriptor listener, Handler handler) : listener_(std::move(listener)), handler_(std::move(handler)) {}
  [[nodiscard]] std::shared_ptr<MHD_Daemon> daemon_for(char first_byte);

  Descriptor listener_;
  Handler handler_;
  std::shared_ptr<MHD_Daemon> plain_;
  std::mutex mutex_;  // Guards tls_.
  std::shared_ptr<MHD_Daemon> tls_;
  std::thread acceptor_;
};

}  // namespace lockstep
