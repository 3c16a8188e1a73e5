// SPDX-License-Identifier: Apache-2.0
#include "base/host_resolver.hpp"

#include <fmt/format.h>
#include <netdb.h>

#include <algorithm>
#include <memory>
#include <system_error>
#include <thread>
#include <utility>

namespace lockstep {
namespace {

std::unexpected<Error> unresolved(ErrorCode code, const std::string& host, const char* reason) {
  return fail(code, fmt::format("cannot resolve {}: {}", host, reason));
}

HostAddresses look_up_host(const std::string& host, int flags) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  hints.ai_flags = flags;
  addrinfo* found = nullptr;
  if (const int error = ::getaddrinfo(host.c_str(), nullptr, &hints, &found); error != 0)
    return unresolved(ErrorCode::usage, host, ::gai_strerror(error));
  const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owner(found, &::freeaddrinfo);
  std::vector<std::string> addresses;
  for (const int family : {AF_INET, AF_INET6})
    for (const addrinfo* at = found; at != nullptr; at = at->ai_next) {
      char text[NI_MAXHOST];
      if (at->ai_family == family &&
          ::getnameinfo(at->ai_addr, at->ai_addrlen, text, sizeof text, nullptr, 0, NI_NUMERICHOST) == 0 &&
          std::ranges::count(addresses, std::string(text)) == 0)
        addresses.emplace_back(text);
    }
  if (addresses.empty()) return unresolved(ErrorCode::usage, host, "the name has no IP address");
  return addresses;
}

}  // namespace

HostAddresses resolve_host(const std::string& host) {
  return look_up_host(host, 0);
}

std::future<HostAddresses> start_host_lookup(const std::string& host) {
  const auto promise = std::make_shared<std::promise<HostAddresses>>();
  auto result = promise->get_future();
  if (auto numeric = look_up_host(host, AI_NUMERICHOST)) {
    promise->set_value(std::move(numeric));
    return result;
  }
  try {
    std::thread([promise, host] { promise->set_value(resolve_host(host)); }).detach();
  } catch (const std::system_error&) {
    promise->set_value(unresolved(ErrorCode::full, host, "cannot start a thread; raise the process limit (ulimit -u)"));
  }
  return result;
}

HostResolver::HostResolver(std::string host, StartLookup start)
    : host_(std::move(host)),
      start_(std::move(start)),
      known_(unresolved(ErrorCode::busy, host_, "the name service has not responded")) {}

void HostResolver::refresh() {
  addresses();
  if (!lookup_.valid()) lookup_ = start_(host_);
}

const HostAddresses& HostResolver::addresses(std::chrono::nanoseconds timeout) {
  if (lookup_.valid() && lookup_.wait_for(timeout) == std::future_status::ready)
    if (HostAddresses found = lookup_.get(); found || !known_) known_ = std::move(found);
  return known_;
}

}  // namespace lockstep
