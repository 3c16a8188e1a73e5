// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>
#include <nghttp2/nghttp2.h>

#include <algorithm>
#include <array>
#include <cstring>
#include <deque>
#include <string>

#include "bench/load/put_protocols.hpp"
#include "bench/support/fatal.hpp"

namespace lockstep::bench {
namespace {

/// The connection's flow control window, large enough never to delay a reply.
constexpr std::int32_t window_bytes = 1 << 24;

nghttp2_nv header(std::string_view name, std::string_view value) {
  const auto bytes = [](std::string_view text) {
    return reinterpret_cast<std::uint8_t*>(const_cast<char*>(text.data()));  // Safe: nghttp2 only reads the text.
  };
  return {bytes(name), bytes(value), name.size(), value.size(),
          NGHTTP2_NV_FLAG_NO_COPY_NAME | NGHTTP2_NV_FLAG_NO_COPY_VALUE};
}

void check_http2(std::int64_t code, const char* what) {
  if (code < 0) fatal(fmt::format("etcd: {}: {}", what, nghttp2_strerror(static_cast<int>(code))));
}

void append_field(std::string& out, char tag, std::string_view bytes) {
  out += tag;
  out += static_cast<char>(bytes.size());  // The field length. It is below 128, so its varint is one byte.
  out += bytes;
}

/// Encodes etcdserverpb.PutRequest { bytes key = 1; bytes value = 2; } after the gRPC prefix, which is a compression
/// flag and a 4-byte big-endian length.
std::string put_request(std::uint64_t index, std::string_view value) {
  static_assert(max_value_bytes < 128 && key_bytes + max_value_bytes + 4 < 256, "each length must fit one byte");
  std::string body("\0\0\0\0", 4);
  body += static_cast<char>(key_bytes + value.size() + 4);
  append_field(body, 0x0a, key_of(index));
  append_field(body, 0x12, value);
  return body;
}

class EtcdGrpc final : public Protocol {
 public:
  explicit EtcdGrpc(std::string_view value) : value_(value) {
    nghttp2_session_callbacks* callbacks = nullptr;
    check_http2(nghttp2_session_callbacks_new(&callbacks), "callbacks");
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_close);
    check_http2(nghttp2_session_client_new(&session_, callbacks, this), "session");
    nghttp2_session_callbacks_del(callbacks);
    check_http2(nghttp2_submit_settings(session_, NGHTTP2_FLAG_NONE, nullptr, 0), "settings");
    check_http2(nghttp2_session_set_local_window_size(session_, NGHTTP2_FLAG_NONE, 0, window_bytes), "window");
  }
  ~EtcdGrpc() override { nghttp2_session_del(session_); }

  void start_handshake(std::string& out) override { flush(out); }

  void encode(std::uint32_t slot, std::uint64_t index, std::string& out) override {
    static const std::array headers{header(":method", "POST"),
                                    header(":scheme", "http"),
                                    header(":path", "/etcdserverpb.KV/Put"),
                                    header(":authority", "etcd"),
                                    header("content-type", "application/grpc"),
                                    header("te", "trailers")};
    while (puts_.size() <= slot) puts_.emplace_back();
    puts_[slot] = {.body = put_request(index, value_)};
    const nghttp2_data_provider body{{.ptr = &puts_[slot]}, read_body};
    const std::int32_t stream = nghttp2_submit_request(session_, nullptr, headers.data(), headers.size(), &body,
                                                       reinterpret_cast<void*>(std::uintptr_t{slot}));
    check_http2(stream, "put");
    flush(out);
  }

  std::size_t decode(std::string_view bytes, Slots& completed, std::string& out) override {
    completed_ = &completed;
    check_http2(nghttp2_session_mem_recv(session_, reinterpret_cast<const std::uint8_t*>(bytes.data()), bytes.size()),
                "receiving");
    flush(out);
    return bytes.size();
  }

 private:
  struct Put {
    std::string body = {};
    std::size_t read = 0;
    std::string status = {};  ///< The grpc-status trailer.
    bool has_reply = false;
  };

  void flush(std::string& out) {
    const std::uint8_t* data = nullptr;
    while (true) {
      const ssize_t bytes = nghttp2_session_mem_send(session_, &data);
      check_http2(bytes, "sending");
      if (bytes == 0) return;
      out.append(reinterpret_cast<const char*>(data), static_cast<std::size_t>(bytes));
    }
  }

  Put& put_of(std::int32_t stream) {
    return puts_[reinterpret_cast<std::uintptr_t>(nghttp2_session_get_stream_user_data(session_, stream))];
  }

  static ssize_t read_body(nghttp2_session*, std::int32_t, std::uint8_t* out, std::size_t space, std::uint32_t* flags,
                           nghttp2_data_source* source, void*) {
    Put& put = *static_cast<Put*>(source->ptr);
    const std::size_t bytes = std::min(space, put.body.size() - put.read);
    std::memcpy(out, put.body.data() + put.read, bytes);
    put.read += bytes;
    if (put.read == put.body.size()) *flags |= NGHTTP2_DATA_FLAG_EOF;
    return static_cast<ssize_t>(bytes);
  }

  static int on_header(nghttp2_session*, const nghttp2_frame* frame, const std::uint8_t* name, std::size_t name_bytes,
                       const std::uint8_t* value, std::size_t value_bytes, std::uint8_t, void* self) {
    if (std::string_view(reinterpret_cast<const char*>(name), name_bytes) == "grpc-status")
      static_cast<EtcdGrpc*>(self)
          ->put_of(frame->hd.stream_id)
          .status.assign(reinterpret_cast<const char*>(value), value_bytes);
    return 0;
  }

  static int on_data(nghttp2_session*, std::uint8_t, std::int32_t stream, const std::uint8_t*, std::size_t,
                     void* self) {
    static_cast<EtcdGrpc*>(self)->put_of(stream).has_reply = true;
    return 0;
  }

  static int on_close(nghttp2_session* session, std::int32_t stream, std::uint32_t error, void* self) {
    auto* const here = static_cast<EtcdGrpc*>(self);
    const Put& put = here->put_of(stream);
    if (error != 0 || put.status != "0" || !put.has_reply)
      fatal(fmt::format("etcd rejected a put: HTTP/2 error {}, gRPC status '{}'", error, put.status));
    here->completed_->push_back(static_cast<std::uint32_t>(
        reinterpret_cast<std::uintptr_t>(nghttp2_session_get_stream_user_data(session, stream))));
    return 0;
  }

  std::string_view value_;
  nghttp2_session* session_ = nullptr;
  std::deque<Put> puts_;  ///< In-flight requests. A deque, because nghttp2 keeps pointers to the elements.
  Slots* completed_ = nullptr;
};

}  // namespace

std::unique_ptr<Protocol> make_etcd_grpc(std::string_view value) {
  return std::make_unique<EtcdGrpc>(value);
}

}  // namespace lockstep::bench
