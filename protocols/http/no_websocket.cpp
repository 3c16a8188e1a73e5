// SPDX-License-Identifier: Apache-2.0
// Replaces websocket.cpp in a build without wslay.
#include "protocols/http/websocket.hpp"

namespace lockstep::http {

struct WebSockets::Shared {};

WebSockets::WebSockets() = default;
WebSockets::~WebSockets() = default;

bool WebSockets::is_available() {
  return false;
}

Checked<std::string> WebSockets::accept(const Request&) {
  return {};
}

std::unique_ptr<Framing> WebSockets::open(const std::string&) {
  return nullptr;
}

}  // namespace lockstep::http
