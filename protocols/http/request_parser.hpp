// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Parses the HTTP/1.0 and HTTP/1.1 requests of one connection with Boost.Beast. The parser reuses its buffers, and
/// keeps only the headers that the node uses. Not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>

#include "protocols/http/problem.hpp"

namespace lockstep::http {

enum class Method : std::uint8_t { other, get, head, post, options };

enum class Header : std::uint8_t {
  host,
  origin,
  fetch_site,
  requested_headers,
  authorization,
  idempotency_key,
  last_event_id,
  read,
  redirect,
  cluster,
  expect,
  transfer_encoding,
  upgrade,
  websocket_key,
  websocket_version,
};
inline constexpr auto header_names = std::to_array<std::string_view>(
    {"Host", "Origin", "Sec-Fetch-Site", "Access-Control-Request-Headers", "Authorization", "Idempotency-Key",
     "Last-Event-ID", "Lockstep-Read", "Lockstep-Redirect", "Lockstep-Cluster", "Expect", "Transfer-Encoding",
     "Upgrade", "Sec-WebSocket-Key", "Sec-WebSocket-Version"});

struct Request {
  Method method = Method::other;
  bool is_http_1_0 = false;
  bool keeps_alive = false;
  bool expects_continue = false;  ///< The client waits for "100 Continue" before it sends the body.
  std::uint32_t present = 0;      ///< Bit n is set if the request contains Header n.
  std::string target;  ///< The path and the query. The authority of a URL in the request line replaces Header::host.
  std::array<std::string, header_names.size()> headers;
  std::string body;

  [[nodiscard]] bool has(Header header) const { return (present >> static_cast<unsigned>(header) & 1U) != 0; }
  /// Returns an empty string if the header is absent.
  [[nodiscard]] std::string_view operator[](Header header) const { return headers[static_cast<std::size_t>(header)]; }
};

/// Compares ASCII text.
[[nodiscard]] bool equals_ignoring_case(std::string_view a, std::string_view b);

class RequestParser {
 public:
  static constexpr std::uint32_t max_header_bytes = 16U << 10U;
  /// The limit for the line that starts a chunk. For the last chunk, it includes the trailers.
  static constexpr std::size_t max_chunk_header_bytes = 2048;

  /// Creates a parser that stores its results in `request`, which must outlive it.
  RequestParser(Request& request, std::size_t max_body_bytes);
  ~RequestParser();

  /// Returns the size of the request, or 0 if it is incomplete. `input` must start at the request's first byte on each
  /// call. Only the new bytes are parsed.
  [[nodiscard]] Checked<std::size_t> parse(std::string_view input);
  /// Clears the request and prepares for the next one.
  void reset();

 private:
  class Beast;

  Request& request_;
  std::size_t max_body_bytes_;
  std::size_t parsed_bytes_ = 0;
  std::unique_ptr<Beast> beast_;
};

}  // namespace lockstep::http
