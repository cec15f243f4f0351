//! Derives an object's JSON and its table columns from one list of fields.

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Reason, Revision};
use drachma_protocol::time::Date;
use serde::Serialize;

use super::{Cell, Object};

/// A table column, which is also a key in JSON.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    pub name: &'static str,
    /// The name of the [`Optional`] field that it belongs to.
    pub optional: Option<&'static str>,
}

/// A field of a [`Row`]: one column, or several if it is a row itself.
pub trait Field {
    /// Appends the columns of a field with this name.
    fn columns(name: &'static str, columns: &mut Vec<Column>) {
        columns.push(Column { name, optional: None });
    }

    /// Appends one cell for each column.
    fn cells(&self, cells: &mut Vec<Cell>);
}

/// An object in JSON, and a row in a [`Table`].
pub trait Row: Field + Serialize {}

/// Defines a struct with public fields, as a [`Row`].
macro_rules! row {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Eq, PartialEq)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)+
        }

        impl super::Row for $name {}

        impl super::Field for $name {
            fn columns(_: &'static str, columns: &mut Vec<super::Column>) {
                $(<$type as super::Field>::columns(stringify!($field), columns);)+
            }

            fn cells(&self, cells: &mut Vec<super::Cell>) {
                $(super::Field::cells(&self.$field, cells);)+
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serde::Serialize::serialize(&super::row::object(self), serializer)
            }
        }
    };
}
pub(super) use row;

fn columns<F: Field>() -> Vec<Column> {
    let mut columns = Vec::new();
    F::columns("", &mut columns);
    columns
}

fn cells(field: &impl Field) -> Vec<Cell> {
    let mut cells = Vec::new();
    field.cells(&mut cells);
    cells
}

pub(super) fn object<R: Row>(row: &R) -> Object<&'static str, Cell> {
    Object(columns::<R>().iter().map(|column| column.name).zip(cells(row)).collect())
}

macro_rules! single_cells {
    ($($($type:ty),+ => $cell:expr;)+) => {$($(
        impl Field for $type {
            fn cells(&self, cells: &mut Vec<Cell>) {
                let cell: fn(&$type) -> Cell = $cell;
                cells.push(cell(self));
            }
        }
    )+)+};
}

single_cells! {
    u32, u64, i64, u128, AccountId => |number| Cell::number(number);
    &'static str, String, TransferId, Reason => |text| Cell::text(text);
    Revision => |revision| Cell::wide(revision);
    bool => |value| Cell::Bool(*value);
    Date => |date| Cell::moment(*date);
}

/// `None` is blank in a table.
impl<F: Field> Field for Option<F> {
    fn columns(name: &'static str, columns: &mut Vec<Column>) {
        F::columns(name, columns);
    }

    fn cells(&self, cells: &mut Vec<Cell>) {
        match self {
            Some(field) => field.cells(cells),
            None => cells.extend(columns::<F>().iter().map(|_| Cell::None)),
        }
    }
}

/// Like `Option`, but a table has its columns only if some row has a value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Optional<F>(pub Option<F>);

impl<F> Default for Optional<F> {
    fn default() -> Optional<F> {
        Optional(None)
    }
}

impl<F: Field> Field for Optional<F> {
    fn columns(name: &'static str, columns: &mut Vec<Column>) {
        let first = columns.len();
        F::columns(name, columns);
        for column in &mut columns[first..] {
            column.optional = column.optional.or(Some(name));
        }
    }

    fn cells(&self, cells: &mut Vec<Cell>) {
        self.0.cells(cells);
    }
}

/// Rows of cells under their headers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Table {
    /// The column names.
    pub headers: Vec<&'static str>,
    /// One cell for each header in every row.
    pub rows: Vec<Vec<Cell>>,
}

impl Table {
    /// The table of these rows. It has headers even if there are no rows.
    pub fn of<R: Row>(rows: impl IntoIterator<Item = R>) -> Table {
        let columns = columns::<R>();
        let mut rows: Vec<Vec<Cell>> = rows.into_iter().map(|row| cells(&row)).collect();
        let has_value = |at: usize| rows.iter().any(|row| row[at] != Cell::None);
        let is_used = |field| (0..columns.len()).any(|at| columns[at].optional == Some(field) && has_value(at));
        let shown: Vec<bool> = columns.iter().map(|column| column.optional.is_none_or(is_used)).collect();
        let mut headers = columns.iter().map(|column| column.name).collect();
        keep(&mut headers, &shown);
        for row in &mut rows {
            keep(row, &shown);
        }
        Table { headers, rows }
    }
}

fn keep<T>(items: &mut Vec<T>, shown: &[bool]) {
    let mut shown = shown.iter();
    items.retain(|_| shown.next() == Some(&true));
}
