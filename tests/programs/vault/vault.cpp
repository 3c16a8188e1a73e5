// SPDX-License-Identifier: Apache-2.0

/// A test application with each kind of access, metrics and a cascade that never ends.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include <cstdint>
#include <span>

#include "examples/kv/redis/resp.hpp"
#include "vault_generated.h"

namespace vault {

using lockstep::ref;

struct Vault {
  static constexpr auto name = "vault.Vault";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<ServicesPut, ServicesGet, lockstep::ForOwner<OwnerPut, OwnerGet>,
                                    lockstep::ForUsers<UsersPut, UsersGet>>;
  using PublicStreams = lockstep::PublicStreams<"services", lockstep::for_owner("owner"), lockstep::for_users("users")>;

  lockstep::Vector<std::uint64_t> items;
  lockstep::Fixed<2> fees;
  lockstep::Stream<256, Count> services, owner, users;

  using Metrics =
      lockstep::Metrics<lockstep::Sum<"vault_items", &Vault::items>, lockstep::Sum<"vault_fees", &Vault::fees>>;

  void on(const ServicesPut&, lockstep::Context& cx) { put(cx); }
  void on(const OwnerPut&, lockstep::Context& cx) { put(cx); }
  void on(const UsersPut&, lockstep::Context& cx) { put(cx); }
  void on(const ServicesGet&, lockstep::Query& q) const { q.reply<Count>(items.size()); }
  void on(const OwnerGet&, lockstep::Query& q) const { q.reply<Count>(items.size()); }
  void on(const UsersGet&, lockstep::Query& q) const { q.reply<Count>(items.size()); }

 private:
  void put(lockstep::Context& cx) {
    items.push_back(cx.seq());
    fees += lockstep::Fixed<2>::of_units(25);
    cx.reply<Count>(items.size());
  }
};

template <class Accepted>
struct Peer {
  static constexpr auto name = "vault.Peer";
  using Accepts = lockstep::Accepts<Accepted>;
  using Sends = lockstep::Sends<Flood>;

  void on(const Flood& m, lockstep::Context& cx) {
    const bool multiplies = m.generations() != 0;
    for (std::uint32_t i = 0; i < (multiplies ? m.copies() : 1); ++i)
      cx.send<Flood>(ref<Peer>(cx.self().key ^ 1U), m.copies(), multiplies ? m.generations() - 1 : 0);
  }
};

/// Converts commands such as `OWNERPUT key`.
void translate(lockstep::resp::Command& command) {
  const auto vault = [&] { return ref<Vault>(static_cast<std::uint64_t>(command.integer(0).value())); };
  if (command.name() == "SERVICESPUT") command.ask<ServicesPut>(vault());
  if (command.name() == "OWNERPUT") command.ask<OwnerPut>(vault());
  if (command.name() == "USERSPUT") command.ask<UsersPut>(vault());
  if (command.name() == "SERVICESGET") command.ask<ServicesGet>(vault());
  if (command.name() == "OWNERGET") command.ask<OwnerGet>(vault());
  if (command.name() == "USERSGET") command.ask<UsersGet>(vault());
}

void render(const lockstep::resp::Reply&, lockstep::resp::Writer& out) {
  out.bulk("done");
}

/// No test runs a transaction to its end.
void combine(lockstep::resp::Command& exec, const lockstep::Address& actor, std::span<const lockstep::resp::Queued>) {
  exec.ask<UsersPut>(ref<Vault>(actor.key));
}

constexpr lockstep::resp::Application resp_application{.translate = translate, .render = render, .combine = combine};

/// A test patches the last character in a copy of the executable. Only release 2 lets users send Flood.
const volatile char variant[] = "vault-release=1";

}  // namespace vault

int main(int argc, char** argv) {
  using namespace vault;
  const auto release = static_cast<std::uint32_t>(variant[sizeof variant - 2] - '0');
  lockstep::Program program{.resp = lockstep::resp::serve(resp_application)};
  program.release = release;
  if (release == 2) return lockstep::run<Vault, Peer<lockstep::ForUsers<Flood>>>(argc, argv, program);
  return lockstep::run<Vault, Peer<Flood>>(argc, argv, program);
}
