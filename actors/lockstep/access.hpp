// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Declares which clients may send a message or read a stream (docs/guides/authentication.md). A *user* is a client
/// with a signed token, and a *service* is any other client. By default, only services have access.
///
///     using Accepts = lockstep::Accepts<Deposit, lockstep::ForOwner<Pay>, lockstep::ForUsers<GetPrice>>;
///     using PublicStreams = lockstep::PublicStreams<"audit", lockstep::for_users("prices")>;
///
/// A node rejects any other request before the journal. The rules apply only to what a client sends directly, and not
/// to the messages of actors and timers.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "lockstep/address.hpp"
#include "lockstep/detail/compile_error.hpp"

namespace lockstep {

/// In Accepts, also admits the actor's owner, which is the user whose principal is the actor's integer key.
template <class... Ms>
struct ForOwner {};

/// In Accepts, also admits every user, to every key. The handler decides any finer rule.
template <class... Ms>
struct ForUsers {};

/// The clients that may send a message or read a stream. Each value includes those before it.
enum class Access : std::uint8_t {
  none,  ///< The message is in Receives, or the stream is not in PublicStreams.
  services,
  owner,
  users,
};

/// Returns true if `access` admits a client to the actor with this key.
[[nodiscard]] constexpr bool admits(Access access, Principal client, std::uint64_t key) {
  if (!is_user(client)) return access != Access::none;
  return access == Access::users || (access == Access::owner && key == client);
}

/// Returns the clients that `access` admits, such as "services and the owner".
[[nodiscard]] constexpr std::string_view access_text(Access access) {
  constexpr std::string_view texts[] = {"no client", "services", "services and the owner", "services and all users"};
  return texts[static_cast<std::size_t>(access)];
}

namespace detail {

/// An entry of PublicStreams.
template <std::size_t Size>
struct PublicStream {
  consteval PublicStream(const char (&literal)[Size], Access readers = Access::services) : access(readers) {
    std::ranges::copy(literal, name);
  }
  char name[Size] = {};
  Access access;
};

/// Fails to compile if `access` is for an owner that no actor of type A can have.
template <class A, Access access>
consteval Access checked_access() {
  if constexpr (access == Access::owner && key_rule<A>().last < first_user)
    compile_error<
        "the owner of a {0} is the user whose principal is its key, but its Keys exclude all such keys; remove Keys, "
        "or admit all users and check the principal in the handler",
        A>();
  return access;
}

}  // namespace detail

/// In PublicStreams, also lets the actor's owner subscribe.
template <std::size_t Size>
consteval detail::PublicStream<Size> for_owner(const char (&stream)[Size]) {
  return {stream, Access::owner};
}

/// In PublicStreams, also lets every user subscribe. The actor's may_read() decides any finer rule.
template <std::size_t Size>
consteval detail::PublicStream<Size> for_users(const char (&stream)[Size]) {
  return {stream, Access::users};
}

}  // namespace lockstep
