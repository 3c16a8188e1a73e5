// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Exchange is the state of an HTTP connection: its current request, and the functions that write the response. A
/// connection runs one request at a time, so pipelined requests take effect and are answered in order.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "protocols/http/request_parser.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep::http {

struct Exchange final : CodecState {
  enum class Stage : std::uint8_t {
    reading,
    encoded,      ///< `request.body` holds the encoded message, which waits for space in the node's queue.
    running,      ///< The message was submitted and awaits its reply.
    subscribing,  ///< The subscription is open. The response headers will be sent with its first item.
    streaming,
    finished,  ///< The connection's last response was written.
  };

  explicit Exchange(std::size_t max_body_bytes) : parser(request, max_body_bytes) {}

  /// Appends the status line and the headers that every response has.
  void write_head(std::string& out, std::string_view status) const;
  /// Appends a complete response with a JSON body, which may be empty, and moves on to the next request.
  void respond(std::string& out, std::string_view status, std::string_view json, std::string_view headers = {});
  void respond(std::string& out, const Problem& problem);
  [[nodiscard]] std::size_t memory_bytes() const override;

  Request request;
  RequestParser parser;
  Stage stage = Stage::reading;
  bool is_origin_allowed = false;  ///< The response needs CORS headers.
  std::uint64_t requests = 0;      ///< Counter from which this connection's requests get their numbers.
  std::uint64_t awaited = 0;       ///< Number of the running request. A reply with another number is ignored.
};

/// Requires that the connection has received input.
[[nodiscard]] inline Exchange& exchange_of(const Connection& connection) {
  return static_cast<Exchange&>(*connection.state);
}

}  // namespace lockstep::http
