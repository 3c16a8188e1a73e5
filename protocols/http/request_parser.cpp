// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/request_parser.hpp"

// Disable Boost's assertions, because one in Beast fails for a valid, empty chunked body that arrives in pieces.
#define BOOST_DISABLE_ASSERTS

#include <fmt/format.h>

#include <boost/beast/http/basic_parser.hpp>
#include <boost/version.hpp>

#include "base/error.hpp"
#include "protocols/http/authority.hpp"

namespace lockstep::http {

namespace beast = boost::beast;

bool equals_ignoring_case(std::string_view a, std::string_view b) {
  return a.size() == b.size() && beast::iequals({a.data(), a.size()}, {b.data(), b.size()});
}

class RequestParser::Beast final : public beast::http::basic_parser<true> {
 public:
  explicit Beast(Request& request) : request_(request) {
    header_limit(max_header_bytes);
    body_limit(UINT64_MAX);
  }

  /// Applies the rules of RFC 9112 that Beast leaves to its caller.
  [[nodiscard]] Checked<void> check_header() const {
    if (!repeated_.empty())
      return reject(problems::invalid_header, fmt::format("the header {} is given twice", repeated_),
                    std::string(repeated_));
    if (request_.has(Header::transfer_encoding) &&
        (request_.is_http_1_0 || !equals_ignoring_case(request_[Header::transfer_encoding], "chunked")))
      return reject(problems::invalid_header, "the only supported transfer coding is chunked, in HTTP/1.1",
                    "Transfer-Encoding");
    if (!request_.is_http_1_0 && !request_.has(Header::host))
      return reject(problems::invalid_header, "an HTTP/1.1 request must have a Host header", "Host");
    if (request_.has(Header::host) && !is_authority(request_[Header::host]))
      return reject(problems::invalid_header, "the Host header must have the form HOST or HOST:PORT", "Host");
    return {};
  }
  /// Replaces a URL in the request line by its path, and the Host header by its authority.
  [[nodiscard]] Checked<void> convert_absolute_target() {
    if (request_.target.starts_with('/')) return {};
    const auto url = split_absolute_target(request_.target);
    if (!url) return {};
    if (!is_authority(url->authority))
      return reject(problems::malformed, "the URL in the request line must have the authority HOST or HOST:PORT");

    request_.target = url->path;
    request_.headers[static_cast<std::size_t>(Header::host)] = url->authority;
    return {};
  }
  /// Returns the body size that the header or the chunk headers have announced so far.
  [[nodiscard]] std::uint64_t announced_bytes() const { return announced_bytes_; }

 private:
  using Text = beast::string_view;
  using Code = beast::error_code;
  using Verb = beast::http::verb;

  void on_request_impl(Verb verb, Text, Text target, int version, Code&) override {
    if (verb == Verb::get) request_.method = Method::get;
    if (verb == Verb::head) request_.method = Method::head;
    if (verb == Verb::post) request_.method = Method::post;
    if (verb == Verb::options) request_.method = Method::options;
    request_.is_http_1_0 = version == 10;
    request_.target.assign(target.data(), target.size());
  }
  void on_field_impl(beast::http::field, Text name, Text value, Code&) override {
    if (is_header_done()) return;  // Trailers are ignored.
    for (std::size_t i = 0; i < header_names.size(); ++i) {
      if (!equals_ignoring_case({name.data(), name.size()}, header_names[i])) continue;
      if (request_.has(static_cast<Header>(i))) repeated_ = header_names[i];
      request_.present |= 1U << i;
      request_.headers[i].assign(value.data(), value.size());
    }
  }
#if BOOST_VERSION >= 109000  // Earlier versions pass trailers to on_field_impl().
  void on_trailer_field_impl(beast::http::field, Text, Text, Code&) override {}
#endif
  void on_header_impl(Code&) override {
    announced_bytes_ = content_length().value_or(0U);
    request_.keeps_alive = keep_alive();
    request_.expects_continue = !request_.is_http_1_0 && equals_ignoring_case(request_[Header::expect], "100-continue");
  }
  std::size_t on_body_impl(Text part, Code&) override {
    request_.body.append(part.data(), part.size());
    return part.size();
  }
  void on_chunk_header_impl(std::uint64_t bytes, Text, Code&) override { announced_bytes_ += bytes; }
  std::size_t on_chunk_body_impl(std::uint64_t, Text part, Code& code) override { return on_body_impl(part, code); }
  void on_response_impl(int, Text, int, Code&) override {}
  void on_body_init_impl(const boost::optional<std::uint64_t>&, Code&) override {}
  void on_finish_impl(Code&) override {}

  Request& request_;
  std::string_view repeated_;
  std::uint64_t announced_bytes_ = 0;
};

RequestParser::RequestParser(Request& request, std::size_t max_body_bytes)
    : request_(request), max_body_bytes_(max_body_bytes), beast_(std::make_unique<Beast>(request)) {}

RequestParser::~RequestParser() = default;

Checked<std::size_t> RequestParser::parse(std::string_view input) {
  using beast::http::error;
  while (!beast_->is_done() && parsed_bytes_ < input.size()) {
    const bool in_header = !beast_->is_header_done();
    beast::error_code code;
    // Beast parses an unfinished chunk header from its start on each call, so that header must be short.
    const bool is_chunked = !in_header && beast_->chunked();
    const std::string_view part = input.substr(parsed_bytes_, is_chunked ? max_chunk_header_bytes : input.npos);
    const std::size_t used = beast_->put(boost::asio::const_buffer(part.data(), part.size()), code);
    parsed_bytes_ += used;
    if (is_chunked && code == error::need_more && part.size() == max_chunk_header_bytes) {
      if (used != 0) continue;
      return reject(problems::large_header,
                    fmt::format("a chunk header or the trailers exceed {} bytes", max_chunk_header_bytes));
    }
    // Enforce the size limits here. Beast's own limits apply only to each put() call, and exclude chunk extensions and
    // trailers.
    const std::size_t seen_bytes = code == error::need_more ? input.size() : parsed_bytes_;
    if (code == error::header_limit || (in_header && seen_bytes > max_header_bytes))
      return reject(problems::large_header, fmt::format("the request's header exceeds {} bytes", max_header_bytes));
    if (beast_->announced_bytes() > max_body_bytes_ || seen_bytes > 2 * max_body_bytes_ + max_header_bytes)
      return reject(problems::too_large, fmt::format("the request's body exceeds {} bytes", max_body_bytes_));
    if (code == error::need_more) break;
    if (code) return reject(problems::malformed, "the request is not valid HTTP/1.1: " + code.message());
    if (in_header && beast_->is_header_done()) {
      LOCKSTEP_TRY(beast_->check_header());
      LOCKSTEP_TRY(beast_->convert_absolute_target());
    }
  }
  return beast_->is_done() ? parsed_bytes_ : 0;
}

void RequestParser::reset() {
  const auto clear = [](std::string& text) {
    constexpr std::size_t max_kept_bytes = 4096;
    text.clear();
    if (text.capacity() > max_kept_bytes) text.shrink_to_fit();
  };
  clear(request_.target);
  clear(request_.body);
  for (std::string& header : request_.headers) clear(header);
  request_.method = Method::other;
  request_.expects_continue = false;
  request_.present = 0;
  parsed_bytes_ = 0;
  // Recreate the Beast parser, because it can parse only one message.
  std::destroy_at(beast_.get());
  std::construct_at(beast_.get(), request_);
}

}  // namespace lockstep::http
