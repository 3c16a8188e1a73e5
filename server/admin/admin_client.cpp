// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_client.hpp"

#include <fmt/format.h>
#include <httplib.h>

#include <chrono>
#include <string_view>

namespace lockstep {
namespace {

template <class Ask>
Result<std::string> admin_request(const io::Endpoint& at, const std::string& path, int timeout_ms, Ask ask) {
  httplib::Client client(at.host, at.port);
  client.set_connection_timeout(std::chrono::milliseconds(timeout_ms));
  client.set_read_timeout(std::chrono::milliseconds(timeout_ms));
  const httplib::Result reply = ask(client);
  const auto reject = [&](const std::string& what) {
    return fail(ErrorCode::incomplete, fmt::format("{}: {}", at.text(), what));
  };
  if (reply.error() == httplib::Error::Connection || reply.error() == httplib::Error::ConnectionTimeout)
    return reject("cannot connect; check that the node is running and that this is its admin address");
  if (!reply)
    return reject(fmt::format("no reply to {} within {} ms ({}); check that this is an admin address", path, timeout_ms,
                              httplib::to_string(reply.error())));
  if (reply->status == 404 && path.starts_with("/cluster"))
    return reject("the node is not a cluster member, or this is not its admin address");
  if (reply->status != 200)
    return reject(fmt::format("{}: HTTP status {}; check that this is a lockstep admin address", path, reply->status));
  return reply->body;
}

}  // namespace

Result<std::string> admin_get(const io::Endpoint& at, const std::string& path, int timeout_ms) {
  return admin_request(at, path, timeout_ms, [&](httplib::Client& client) { return client.Get(path); });
}

Result<std::string> admin_post(const io::Endpoint& at, const std::string& path, int timeout_ms) {
  return admin_request(at, path, timeout_ms, [&](httplib::Client& client) { return client.Post(path); });
}

Result<io::Endpoint> parse_admin_address(const std::string& text) {
  constexpr std::string_view scheme = "http://";
  if (!text.starts_with(scheme)) return parse_endpoint(text);
  const std::size_t length = text.size() - scheme.size() - (text.ends_with('/') ? 1 : 0);
  return parse_endpoint(text.substr(scheme.size(), length));
}

}  // namespace lockstep
