// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Turns what generator.hpp makes into requests. A client, a test and a benchmark each supply their own `send`, which
/// is called as `send(std::type_identity<Message>(), actor, fields...)`.

#include <algorithm>
#include <array>
#include <functional>
#include <ranges>
#include <span>
#include <type_traits>
#include <vector>

#include "generator.hpp"
#include "warehouse.hpp"

namespace tpcc {

/// Sends the request or query of one transaction.
void send_input(const generated::Input& in, const auto& send) {
  const auto to = lockstep::ref<Warehouse>(in.warehouse);
  const auto wanted = [](const generated::Input::Line& line) {
    return WantedLine(line.item, line.supplier, line.quantity);
  };
  switch (in.kind) {
    case generated::Kind::new_order:
      return send(std::type_identity<NewOrder>(), to, in.district, in.customer,
                  std::span(in.lines).first(in.line_count) | std::views::transform(wanted));
    case generated::Kind::payment:
      return send(std::type_identity<Payment>(), to, in.district, in.customer_warehouse, in.customer_district,
                  in.customer, in.last, Money::of_units(in.amount));
    case generated::Kind::order_status:
      return send(std::type_identity<OrderStatus>(), to, in.district, in.customer, in.last);
    case generated::Kind::delivery:
      return send(std::type_identity<Delivery>(), to, in.carrier);
    case generated::Kind::stock_level:
      return send(std::type_identity<StockLevel>(), to, in.district, in.threshold);
  }
}

/// A sink for generated::Population that sends the rows in the messages of loading.cpp.
template <class Send>
class RowSender {
 public:
  /// The largest message then has about 400 KB, which is well below the default of `message_bytes`.
  static constexpr std::size_t rows_per_message = 400;

  explicit RowSender(Send send) : send_(send) {}

  void items(const std::vector<generated::Item>& rows) {
    const auto encode = [](const generated::Item& row) {
      return lockstep::table<ItemRow>(row.image, row.name, Money::of_units(row.price), row.data);
    };
    send_rows<LoadItems>(lockstep::ref<Catalog>(0), rows, encode);
  }
  void sites(Id warehouse, const generated::Site& own, const std::vector<generated::Site>& districts) {
    const auto encode = [](const generated::Site& row) {
      return lockstep::table<SiteRow>(row.name, address_of(row.postal), Rate::of_units(row.tax));
    };
    send_(std::type_identity<LoadSites>(), lockstep::ref<Warehouse>(warehouse), encode(own),
          districts | std::views::transform(encode));
  }
  void stock(Id warehouse, const std::vector<generated::Stock>& rows) {
    const auto encode = [](const generated::Stock& row) {
      std::array<std::string_view, districts_per_warehouse> infos;
      for (std::size_t i = 0; i != infos.size(); ++i) infos[i] = row.info(i);
      return lockstep::table<StockRow>(row.quantity, infos, row.data);
    };
    send_rows<LoadStock>(lockstep::ref<Warehouse>(warehouse), rows, encode);
  }
  void customers(Id warehouse, Id district, const std::vector<generated::Customer>& rows) {
    const auto encode = [](const generated::Customer& row) {
      return lockstep::table<CustomerRow>(row.first, row.last, address_of(row.postal), row.phone, row.has_bad_credit,
                                          Rate::of_units(row.discount), row.data, row.history);
    };
    send_rows<LoadCustomers>(lockstep::ref<Warehouse>(warehouse), rows, encode, district);
  }
  void orders(Id warehouse, Id district, const std::vector<generated::Order>& rows) {
    const auto encode = [](const generated::Order& row) {
      const auto encode_line = [](const generated::Line& line) {
        return lockstep::table<LineRow>(line.item, Money::of_units(line.amount), line.info);
      };
      return lockstep::table<OrderRow>(row.customer, row.carrier, row.lines | std::views::transform(encode_line));
    };
    send_rows<LoadOrders>(lockstep::ref<Warehouse>(warehouse), rows, encode, district);
  }

 private:
  static auto address_of(const generated::Postal& postal) {
    return lockstep::table<PostalAddress>(postal.street_1, postal.street_2, postal.city, postal.state, postal.zip);
  }

  /// Each message has the `leading` fields, the ID of its first row, and its rows.
  template <class M>
  void send_rows(auto to, const auto& rows, const auto& encode, auto... leading) {
    for (std::size_t first = 0; first < rows.size(); first += rows_per_message) {
      const auto part = std::span(rows).subspan(first, std::min(rows_per_message, rows.size() - first));
      send_(std::type_identity<M>(), to, leading..., static_cast<Id>(first + 1), part | std::views::transform(encode));
    }
  }

  Send send_;
};

/// Sends all initial rows, in the order in which the actors need them.
void send_population(const Scale& scale, const auto& send) {
  RowSender sender(std::cref(send));
  generated::Population(scale).generate(sender);
}

}  // namespace tpcc
