// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/exchange.hpp"

#include <fmt/format.h>

namespace lockstep::http {

void Exchange::write_head(std::string& out, std::string_view status) const {
  out.append("HTTP/1.1 ").append(status).append("\r\nCache-Control: no-store\r\n");
  if (!request.keeps_alive) out += "Connection: close\r\n";
  if (request.keeps_alive && request.is_http_1_0) out += "Connection: keep-alive\r\n";
  if (is_origin_allowed)
    out.append("Vary: Origin\r\nAccess-Control-Allow-Origin: ").append(request[Header::origin]).append("\r\n");
}

void Exchange::respond(std::string& out, std::string_view status, std::string_view json, std::string_view headers) {
  write_head(out, status);
  out += headers;
  if (json.empty()) {
    out += "\r\n";
  } else {
    const fmt::format_int length(json.size() + 1);
    out.append("Content-Type: application/json\r\nContent-Length: ").append(length.data(), length.size());
    out += "\r\n\r\n";
    if (request.method != Method::head) out.append(json).push_back('\n');
  }
  stage = request.keeps_alive ? Stage::reading : Stage::finished;
  is_origin_allowed = false;
  parser.reset();
}

void Exchange::respond(std::string& out, const Problem& problem) {
  const bool is_temporary = problem.kind.status.starts_with("429") || problem.kind.status.starts_with("503");
  respond(out, problem.kind.status, problem.json(), problem.headers + (is_temporary ? "Retry-After: 1\r\n" : ""));
}

std::size_t Exchange::memory_bytes() const {
  std::size_t bytes = sizeof *this + request.target.capacity() + request.body.capacity();
  for (const std::string& header : request.headers) bytes += header.capacity();
  return bytes;
}

}  // namespace lockstep::http
