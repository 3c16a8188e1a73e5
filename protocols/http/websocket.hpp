// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Carries a byte stream in the binary messages of WebSocket (RFC 6455). wslay does the framing. Client I/O thread
/// only.

#include <memory>
#include <string>

#include "protocols/http/request_parser.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep::http {

/// Creates the WebSockets of one client I/O thread, which share its buffers.
class WebSockets {
 public:
  WebSockets();
  ~WebSockets();

  /// Returns false if lockstep was built without wslay. The other functions must then not be called.
  [[nodiscard]] static bool is_available();
  /// Checks the Sec-WebSocket headers of an opening handshake, and returns those of its response.
  [[nodiscard]] static Checked<std::string> accept(const Request& request);
  /// Returns the framing of a connection whose output so far is `output`.
  [[nodiscard]] std::unique_ptr<Framing> open(const std::string& output);

 private:
  struct Shared;
  class WebSocket;

  std::unique_ptr<Shared> shared_;
};

}  // namespace lockstep::http
