// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A test fixture in which the client I/O layer serves the Canvas test actor over HTTP and echoes every message. The
/// unit tests and the fuzzer share it.

#include <cstdint>
#include <string>
#include <string_view>

#include "base/json_text.hpp"
#include "protocols/http/http_codec.hpp"
#include "protocols/http/json_payloads.hpp"
#include "protocols/http/testing/websocket_client.hpp"
#include "protocols/json/testing/canvas.hpp"
#include "protocols/json/testing/json_round_trip.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::testing {

inline std::string http_request(const std::string& line, const std::string& body = "",
                                const std::string& headers = "") {
  return line + " HTTP/1.1\r\nHost: localhost\r\nContent-Length: " + std::to_string(body.size()) + "\r\n" + headers +
         "\r\n" + body;
}

/// Returns a hello that opens a session with JSON payloads.
inline std::string json_hello(std::uint32_t capabilities = 0) {
  return hello_frame({.capabilities = wire::capability_sessions | wire::capability_json | capabilities});
}

inline std::string json_frame(wire::FrameKind kind, std::uint64_t number, std::string_view text) {
  return frame({.kind = kind, .request = number}, text);
}

inline std::string keyed_frame(std::uint64_t number, const std::string& key, const std::string& text) {
  return frame({.kind = wire::FrameKind::request, .flags = wire::flag_idempotency_key, .request = number},
               static_cast<char>(key.size()) + key + text);
}

struct HttpFixture : PerimeterFixture {
  explicit HttpFixture(Leadership* leadership = nullptr, std::uint64_t cluster_tag = 0,
                       std::shared_ptr<RateTable> rates = {})
      : PerimeterFixture(http_options(leadership, cluster_tag, std::move(rates))) {
    perimeter.serve_json(std::make_unique<http::JsonPayloads>(perimeter.codec_context()));
    auto codec = std::make_unique<http::HttpCodec>(
        perimeter.codec_context(), http::HttpCodec::Options{.browsers = {"https://shop.example", "db1"}, .member = 1});
    LOCKSTEP_ASSERT(perimeter.listen({}, std::move(codec)).has_value(), "listen must succeed on a fake network");
  }

  /// Sends `bytes`, runs the node until it is idle, and returns its output.
  std::string exchange(io::ConnectionId client, std::string_view bytes) {
    if (!bytes.empty()) network.client_sends(client, bytes);
    settle();
    return network.client_reads(client);
  }
  /// Like exchange(), on a connection of its own.
  std::string ask(std::string_view bytes) {
    const io::ConnectionId client = network.connect(1);
    const std::string output = exchange(client, bytes);
    network.client_closes(client);
    settle();
    return output;
  }

  /// Aborts if `input` causes invalid JSON, a leaked connection, or a journal record for a rejected request. The first
  /// byte of `input` controls the test. Its low two bits select how hostile_request() uses the remaining bytes. Its
  /// other bits set the size of the pieces in which the request arrives.
  void attack(std::string_view input) {
    if (input.empty()) return;
    const auto control = static_cast<unsigned char>(input[0]);
    network.set_chunk_bytes(control < 128 ? SIZE_MAX : control / 4U - 31U);
    std::uint64_t allowed_records = stamped();
    const std::string output = ask(hostile_request(control % 4U, std::string(input.substr(1))));
    LOCKSTEP_ASSERT(output.empty() || output.starts_with("HTTP/1.1 "), "a response must start with a status line");
    for (const auto part : std::views::split(output, '\n')) {
      const std::string_view line(part.begin(), part.end());
      if (line == "HTTP/1.1 200 OK\r") ++allowed_records;
      LOCKSTEP_ASSERT(!line.starts_with("HTTP/1.1 500"), "echoing an accepted request must not cause an HTTP 500");
      LOCKSTEP_ASSERT(line.empty() || line.ends_with('\r') || parse_json(line).is_object(), "a body must be JSON");
    }
    LOCKSTEP_ASSERT(stamped() <= allowed_records, "a rejected request must not be journaled");
    LOCKSTEP_ASSERT(network.open_count() == 0, "the node must close the connection after the client does");
  }

  /// Aborts if `input` causes invalid WebSocket frames, invalid JSON or a leaked connection. The first byte of `input`
  /// is as for attack(), with hostile_websocket() in place of hostile_request().
  void attack_websocket(std::string_view input) {
    if (input.empty()) return;
    const auto control = static_cast<unsigned char>(input[0]);
    const io::ConnectionId client = network.connect(1);
    WebSocketClient socket;
    network.set_chunk_bytes(SIZE_MAX);
    std::string stream = socket.unwrap(exchange(client, socket.wrap("")));
    stream += socket.unwrap(exchange(client, socket.wrap(json_hello(wire::capability_idempotency_keys))));
    network.set_chunk_bytes(control < 128 ? SIZE_MAX : control / 4U - 31U);
    stream += socket.unwrap(exchange(client, hostile_websocket(control % 4U, std::string(input.substr(1)))));
    for (const ReadFrame& received : frames_of(stream)) {
      const bool is_error = received.header.kind == wire::FrameKind::error;
      if (!is_error && received.header.kind != wire::FrameKind::reply) continue;
      LOCKSTEP_ASSERT(parse_json(received.payload.substr(is_error ? sizeof(wire::ErrorBody) : 0)).is_object(),
                      "a reply or an error must be JSON");
    }
    LOCKSTEP_ASSERT(network.is_open(client) || socket.close_status, "a WebSocket must end with a close frame");
    network.client_closes(client);
    settle();
    routes.clear();
    LOCKSTEP_ASSERT(network.open_count() == 0, "the node must close the connection after the client does");
  }

 private:
  static Options http_options(Leadership* leadership, std::uint64_t cluster_tag, std::shared_ptr<RateTable> rates) {
    Options made{.leadership = leadership, .application = &application<drawing::Canvas>()};
    made.pool.max_batch_bytes = 8192;
    made.perimeter.max_payload_bytes = 2048;
    made.perimeter.shares.slots.max_connections = 64;
    made.perimeter.codec.cluster_tag = cluster_tag;
    made.perimeter.codec.max_key_wait_ns = 1'000'000'000;
    made.perimeter.rates = std::move(rates);
    return made;
  }

  void settle() {
    for (int idle = 0; idle != 2;) {
      int done = poll();
      done += execute();
      done += execute_queries();
      idle = done == 0 ? idle + 1 : 0;
    }
  }

  /// Builds HTTP input from fuzzer data. Depending on `use`, `data` is the whole request (0), a body (1), a query
  /// string (2), or a list of (16-bit offset, new byte) edits to apply to valid requests (3).
  static std::string hostile_request(unsigned use, const std::string& data) {
    if (use == 0) return data;
    if (use == 1) return http_request("POST /v1/Canvas/1/Drawing", data);
    if (use == 2) return http_request("GET /v1/Canvas/1/Search?" + data);
    std::string valid =
        http_request("POST /v1/Canvas/1/Drawing", drawing::web_drawing, "Idempotency-Key: a\r\n") +
        http_request("POST /v1/Canvas/1/Index", R"({"entries":[{"name":"b"},{"name":"a"}],"ranks":[{"score":2}]})") +
        http_request(R"(GET /v1/Canvas/1/Search?text=%41&bytes=AP8=&near={"x":1,"y":2})") +
        "POST /v1/Canvas/1/Index HTTP/1.1\r\nHost: db1\r\nOrigin: https://shop.example\r\nExpect: 100-continue\r\n"
        "Transfer-Encoding: chunked\r\n\r\n1;a=b\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n";
    return edited(std::move(valid), data);
  }

  /// Depending on `use`, `data` is the bytes of the socket (0), the payload of a request (1), or edits to apply to
  /// valid frames before (2) or after (3) they are put into WebSocket frames.
  static std::string hostile_websocket(unsigned use, const std::string& data) {
    using enum wire::FrameKind;
    if (use == 0) return data;
    if (use == 1) return websocket_frame(Opcode::binary, json_frame(request, 1, data));
    std::string valid = json_frame(request, 1, "/v1/Canvas/1/Rank\n{\"score\":1}") +
                        json_frame(request, 5, std::string("/v1/Canvas/1/Drawing\n") + drawing::web_drawing) +
                        keyed_frame(6, "a", "/v1/Canvas/1/Rank\n{\"score\":2}") +
                        json_frame(query, 2, "/v1/test.Canvas/%31/Search\n{\"text\":\"a\"}") +
                        json_frame(subscribe, 3, std::string(32, '\0') + "/v1/Canvas/1/streams/drawings") +
                        json_frame(watch, 4, std::string(32, '\1') + "/v1/Canvas/1/Search\n{}");
    if (use == 2) valid = edited(std::move(valid), data);
    const std::string framed = websocket_frame(Opcode::binary, valid.substr(0, 100), /*is_final=*/false) +
                               websocket_frame(Opcode::ping, "a") +
                               websocket_frame(Opcode::continuation, valid.substr(100));
    return use == 2 ? framed : edited(framed + websocket_frame(Opcode::close, "\x03\xe8"), data);
  }

  static std::string edited(std::string valid, const std::string& edits) {
    for (std::size_t i = 0; i + 3 <= edits.size(); i += 3)
      valid[fbs::load<std::uint16_t>(reinterpret_cast<const std::byte*>(&edits[i])) % valid.size()] = edits[i + 2];
    return valid;
  }
};

}  // namespace lockstep::testing
