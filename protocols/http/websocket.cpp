// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/websocket.hpp"

#include <fmt/format.h>
#include <openssl/evp.h>
#include <openssl/sha.h>
#include <wslay/wslay.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep::http {

struct WebSockets::Shared {
  Shared() {
    const wslay_frame_callbacks callbacks{
        .send_callback = [](const std::uint8_t* data, std::size_t bytes, int,
                            void* self) { return static_cast<Shared*>(self)->write(data, bytes); },
        .recv_callback = nullptr,
        .genmask_callback = nullptr};
    const int error = wslay_frame_context_init(&writer, &callbacks, this);
    LOCKSTEP_ASSERT(error == 0, "wslay must have memory for its context");
  }
  Shared(const Shared&) = delete;
  Shared& operator=(const Shared&) = delete;
  ~Shared() { wslay_frame_context_free(writer); }

  ssize_t write(const std::uint8_t* data, std::size_t bytes) const {
    output->append(reinterpret_cast<const char*>(data), bytes);
    return static_cast<ssize_t>(bytes);
  }

  /// Writes the data frames. A connection's own context would allocate memory for each of them.
  wslay_frame_context_ptr writer = nullptr;
  std::string* output = nullptr;     ///< Where wslay's callbacks write.
  std::span<const std::byte> input;  ///< What they have yet to read.
  std::string decoded;
  std::string unframed;
};

class WebSockets::WebSocket final : public Framing {
 public:
  WebSocket(Shared& shared, std::size_t framed_bytes) : shared_(shared), framed_bytes_(framed_bytes) {
    const wslay_event_callbacks callbacks{
        .recv_callback = [](wslay_event_context_ptr, std::uint8_t* to, std::size_t bytes, int,
                            void* self) { return of(self).read(to, bytes); },
        .send_callback = [](wslay_event_context_ptr, const std::uint8_t* data, std::size_t bytes, int,
                            void* self) { return of(self).shared_.write(data, bytes); },
        .genmask_callback = nullptr,
        .on_frame_recv_start_callback = [](wslay_event_context_ptr, const wslay_event_on_frame_recv_start_arg* frame,
                                           void* self) { of(self).begin_frame(*frame); },
        .on_frame_recv_chunk_callback = [](wslay_event_context_ptr, const wslay_event_on_frame_recv_chunk_arg* chunk,
                                           void* self) { of(self).take_chunk(*chunk); },
        .on_frame_recv_end_callback = nullptr,
        .on_msg_recv_callback = nullptr};
    const int error = wslay_event_context_server_init(&context_, &callbacks, this);
    LOCKSTEP_ASSERT(error == 0, "wslay must have memory for its context");
    wslay_event_config_set_no_buffering(context_, 1);
  }
  WebSocket(const WebSocket&) = delete;
  WebSocket& operator=(const WebSocket&) = delete;
  ~WebSocket() override { wslay_event_context_free(context_); }

  Decoded decode(std::span<const std::byte> bytes) override {
    shared_.input = bytes;
    shared_.decoded.clear();
    pings_ = 0;
    if (wslay_event_recv(context_) != 0) fail(CloseCode::protocol_error, "invalid frame header");
    const bool is_last = wslay_event_get_read_enabled(context_) == 0;
    return {std::as_bytes(std::span(shared_.decoded)), is_last, !is_last && wslay_event_want_write(context_) != 0};
  }

  void answer(std::string& output) override {
    frame(output);
    send_control_frames(output);
  }

  void set_close_code(CloseCode code) override { explain_close(code, ""); }

  void close(std::string& output) override {
    frame(output);
    if (close_payload_.empty()) {
      wslay_event_queue_close(context_, WSLAY_CODE_NORMAL_CLOSURE, nullptr, 0);  // Keeps an earlier status code.
      send_control_frames(output);
    } else {
      // After an invalid header, wslay has queued a close frame without a code, which cannot be replaced.
      write_frame(WSLAY_CONNECTION_CLOSE, close_payload_);
      framed_bytes_ = output.size();
    }
    is_closed_ = true;
  }

  void finish(std::string& output) override {
    frame(output);
    framed_bytes_ = 0;
  }

  /// wslay's context has two buffers of 4 KiB.
  [[nodiscard]] std::size_t memory_bytes() const override { return 9U << 10U; }

 private:
  static constexpr std::size_t max_message_bytes = 64U << 10U;
  /// A ping takes only six bytes, and wslay allocates memory for each pong.
  static constexpr std::uint32_t max_pings_per_read = 64;

  static WebSocket& of(void* self) { return *static_cast<WebSocket*>(self); }

  ssize_t read(std::uint8_t* to, std::size_t bytes) {
    if (shared_.input.empty()) {
      wslay_event_set_error(context_, WSLAY_ERR_WOULDBLOCK);
      return -1;
    }
    bytes = std::min(bytes, shared_.input.size());
    std::memcpy(to, shared_.input.data(), bytes);
    shared_.input = shared_.input.subspan(bytes);
    return static_cast<ssize_t>(bytes);
  }

  void begin_frame(const wslay_event_on_frame_recv_start_arg& header) {
    const std::uint8_t opcode = header.opcode;
    is_in_data_frame_ = opcode == WSLAY_BINARY_FRAME || opcode == WSLAY_CONTINUATION_FRAME;
    if (opcode == WSLAY_TEXT_FRAME) fail(CloseCode::unsupported_data, "send binary messages");
    if (opcode == WSLAY_CONNECTION_CLOSE && header.payload_length == 1)
      fail(CloseCode::protocol_error, "a close code has two bytes");
    if (opcode != WSLAY_PING) return;
    ++pings_;
    if (pings_ > max_pings_per_read) fail(CloseCode::policy_violation, "too many pings");
  }

  void take_chunk(const wslay_event_on_frame_recv_chunk_arg& chunk) {
    if (is_in_data_frame_ && chunk.data_length != 0)
      shared_.decoded.append(reinterpret_cast<const char*>(chunk.data), chunk.data_length);
  }

  void explain_close(CloseCode code, std::string_view reason) {
    if (!close_payload_.empty()) return;
    const unsigned number = std::to_underlying(code);
    close_payload_.push_back(static_cast<char>(number >> 8U));
    close_payload_.push_back(static_cast<char>(number));
    close_payload_.append(reason);
  }

  void fail(CloseCode code, std::string_view reason) {
    explain_close(code, reason);
    wslay_event_shutdown_read(context_);
  }

  /// Replaces the bytes that the codec has appended to `output` by messages. No message may follow a close frame.
  void frame(std::string& output) {
    if (!is_closed_) shared_.unframed.assign(output, framed_bytes_);
    output.resize(framed_bytes_);
    shared_.output = &output;
    for (std::string_view rest = shared_.unframed; !rest.empty();) {
      const std::string_view piece = rest.substr(0, max_message_bytes);
      write_frame(WSLAY_BINARY_FRAME, piece);
      rest.remove_prefix(piece.size());
    }
    shared_.unframed.clear();
    framed_bytes_ = output.size();
  }

  void write_frame(std::uint8_t opcode, std::string_view payload) const {
    wslay_frame_iocb message{.fin = 1,
                             .rsv = 0,
                             .opcode = opcode,
                             .payload_length = payload.size(),
                             .mask = 0,
                             .data = reinterpret_cast<const std::uint8_t*>(payload.data()),
                             .data_length = payload.size()};
    const ssize_t written = wslay_frame_send(shared_.writer, &message);
    LOCKSTEP_ASSERT(written == std::ssize(payload), "wslay must write a whole frame to memory");
  }

  void send_control_frames(std::string& output) {
    shared_.output = &output;
    wslay_event_send(context_);
    framed_bytes_ = output.size();
  }

  Shared& shared_;
  wslay_event_context_ptr context_ = nullptr;
  std::size_t framed_bytes_;  // This many bytes at the start of the connection's output are ready to send.
  std::uint32_t pings_ = 0;
  bool is_in_data_frame_ = false;
  bool is_closed_ = false;
  std::string close_payload_;  // A code and a reason. If it is empty, wslay chooses them.
};

WebSockets::WebSockets() : shared_(std::make_unique<Shared>()) {}
WebSockets::~WebSockets() = default;

bool WebSockets::is_available() {
  return true;
}

// See RFC 6455, section 4.2.
Checked<std::string> WebSockets::accept(const Request& request) {
  if (request[Header::websocket_version] != "13")
    return std::unexpected(Problem{.kind = problems::upgrade_required,
                                   .message = "Sec-WebSocket-Version must be 13",
                                   .headers = "Sec-WebSocket-Version: 13\r\n"});
  const std::string_view key = request[Header::websocket_key];
  if (key.size() != 24 || !key.ends_with("=="))
    return reject(problems::invalid_header, "Sec-WebSocket-Key must be 16 bytes in base64", "Sec-WebSocket-Key");
  const std::string text = std::string(key) + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
  unsigned char hash[SHA_DIGEST_LENGTH];
  SHA1(reinterpret_cast<const unsigned char*>(text.data()), text.size(), hash);
  unsigned char base64[32];
  EVP_EncodeBlock(base64, hash, sizeof hash);
  return fmt::format("Sec-WebSocket-Accept: {}\r\n", reinterpret_cast<const char*>(base64));
}

std::unique_ptr<Framing> WebSockets::open(const std::string& output) {
  return std::make_unique<WebSocket>(*shared_, output.size());
}

}  // namespace lockstep::http
