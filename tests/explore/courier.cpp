// SPDX-License-Identifier: Apache-2.0
/// A delivery takes five requests, each of which needs the one before: TopUp, Enquire, Book, Collect and Deliver.
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "courier_generated.h"
#include "planted.hpp"

namespace courier {

struct Customer {
  static constexpr auto name = "courier.Customer";
  using Accepts = lockstep::Accepts<TopUp, Enquire, Book>;
  using Receives = lockstep::Receives<Expire, Credit>;
  using Creates = lockstep::Creates<TopUp, Credit>;

  std::uint64_t cents = 0;
  std::uint64_t paid_in = 0;
  lockstep::Map<std::uint64_t, std::uint32_t> quotes;

  void on(const TopUp& m, lockstep::Context&) {
    cents += m.cents();
    paid_in += m.cents();
  }
  void on(const Enquire& m, lockstep::Context& cx) {
    if (m.grams() == 0 || m.grams() > 30'000) return cx.refuse<Denied>();
    const std::uint64_t quote = cx.random();
    const std::uint32_t price = quotes[quote] = 400U + m.grams() / 10U;
    cx.after<Expire>(std::chrono::minutes(5), quote);
    cx.reply<Quoted>(quote, price);
  }
  void on(const Expire& m, lockstep::Context&) { quotes.erase(m.quote()); }
  void on(const Book& m, lockstep::Transaction& tx);
  void on(const Credit& m, lockstep::Context&) { cents += m.cents(); }
};

struct Parcel {
  static constexpr auto name = "courier.Parcel";
  using Accepts = lockstep::Accepts<Collect, Deliver, Cancel, Track>;
  using Receives = lockstep::Receives<Open>;
  using Creates = lockstep::Creates<Open>;

  std::uint64_t sender = 0;
  std::uint32_t cents = 0;
  std::uint32_t driver = 0;
  std::uint32_t code = 0;

  void on(const Open& m, lockstep::Context& cx) {
    sender = cx.sender().key;
    cents = m.cents();
  }
  void on(const Collect& m, lockstep::Context& cx) {
    if (driver != 0 || m.driver() == 0) return cx.refuse<Denied>();
    driver = m.driver();
    code = static_cast<std::uint32_t>(cx.random());
    cx.reply<Collected>(code);
  }
  void on(const Deliver& m, lockstep::Transaction& tx) {
    if (driver == 0 || m.driver() != driver || m.code() != code) return tx.refuse<Denied>();
    tx.invoke<Credit>(lockstep::ref<Customer>(driver), cents);
    if (!has_bug("paid_twice")) tx.stop();
    tx.reply<Delivered>();
  }
  void on(const Cancel&, lockstep::Transaction& tx) {
    if (driver != 0) return tx.refuse<Denied>();
    tx.invoke<Credit>(lockstep::ref<Customer>(sender), cents);
    tx.stop();
  }
  void on(const Track&, lockstep::Query& q) const { q.reply<Booked>(q.self().key); }

  static void invariants(lockstep::GlobalInvariants& check) {
    lockstep::Int128 surplus = 0;
    check.for_each<Customer>([&](const Customer& each) { surplus += lockstep::Int128{each.cents} - each.paid_in; });
    check.for_each<Parcel>([&](const Parcel& each) { surplus += each.cents; });
    check("money is conserved", surplus == 0);
  }
};

void Customer::on(const Book& m, lockstep::Transaction& tx) {
  const std::uint32_t price = quotes.get(m.quote(), 0U);
  if (price == 0 || price > cents) return tx.refuse<Denied>();
  quotes.erase(m.quote());
  cents -= price;
  const std::uint64_t parcel = tx.random();
  tx.invoke<Open>(lockstep::ref<Parcel>(parcel), price);
  tx.reply<Booked>(parcel);
}

}  // namespace courier

extern "C" int courier_main(int argc, char** argv) {
  return lockstep::run<courier::Customer, courier::Parcel>(argc, argv);
}
