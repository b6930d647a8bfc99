"""Services for programs that know no coord: the engines of `coord dns` and `coord render`."""
