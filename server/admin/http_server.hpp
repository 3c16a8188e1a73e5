// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A small HTTP server on libmicrohttpd that tolerates slow and idle clients. Each connection gets one request, its own
/// thread and two seconds in total. Up to 64 connections are served at once; others wait in the listen queue. A body
/// larger than 4 KiB results in status 413. The server never raises SIGPIPE.

#include <functional>
#include <memory>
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
  HttpParameters form;  ///< From an application/x-www-form-urlencoded body.
};

struct HttpResponse {
  unsigned status = 200;
  std::string body = {};
  const char* content_type = "text/plain";
};

class HttpServer {
 public:
  /// Called concurrently, on one thread per connection, and may block. An exception results in status 500.
  using Handler = std::function<HttpResponse(const HttpRequest&)>;

  [[nodiscard]] static Result<std::unique_ptr<HttpServer>> start(Descriptor listener, Handler handler);
  /// Closes all connections. Waits for running handlers, but not for clients.
  ~HttpServer();

 private:
  HttpServer(Descriptor listener, Handler handler) : listener_(std::move(listener)), handler_(std::move(handler)) {}

  Descriptor listener_;
  Handler handler_;
  MHD_Daemon* daemon_ = nullptr;
  std::thread acceptor_;
};

}  // namespace lockstep
